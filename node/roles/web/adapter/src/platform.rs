//! The platform of this node: build results run wherever it is the same.

/// For example `x86_64-debian-12`. Blocks on the disk.
pub fn detect() -> String {
    let files = ["/etc/os-release", "/usr/lib/os-release"];
    let text = files.into_iter().find_map(|path| std::fs::read_to_string(path).ok());
    name(std::env::consts::ARCH, &text.unwrap_or_default())
}

fn name(architecture: &str, os_release: &str) -> String {
    let value = |key: &str| {
        let value = os_release.lines().find_map(|line| line.strip_prefix(key))?;
        Some(value.trim().trim_matches(['"', '\'']))
    };
    let parts = [Some(architecture), value("ID=").or(Some("linux")), value("VERSION_ID=")];
    parts.into_iter().flatten().collect::<Vec<_>>().join("-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_has_the_distribution_and_its_version() {
        let debian = "NAME=\"Debian\"\nVERSION_ID=\"12\"\nID=debian\n";
        assert_eq!(name("x86_64", debian), "x86_64-debian-12");
        assert_eq!(name("aarch64", "ID_LIKE=x\nID='arch'"), "aarch64-arch");
        assert_eq!(name("x86_64", ""), "x86_64-linux");
    }
}
