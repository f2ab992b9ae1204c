//! Reads `rungd` from the file of `ctl upgrade --to`.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use ring::digest::{SHA256, digest};
use rung_api::Binary;
use rung_bundle::Limits;
use rung_bundle::writer::Writer;
use rung_proto::{Code, Digest, Failure};

const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];
const ELF_MAGIC: &[u8] = b"\x7fELF";
/// `e_machine` values, named as in a node's platform.
const ARCHITECTURES: [(u16, &str); 8] = [
    (3, "x86"),
    (21, "powerpc64"),
    (22, "s390x"),
    (40, "arm"),
    (62, "x86_64"),
    (183, "aarch64"),
    (243, "riscv64"),
    (258, "loongarch64"),
];

/// A Linux executable from a file whose checksum was verified.
pub struct Executable {
    content: Vec<u8>,
    sha256: String,
    architecture: &'static str,
}

impl Executable {
    pub fn read(path: &Path, expected_sha256: &str) -> Result<Self, Failure> {
        let name = path.display();
        let unusable = |why: &dyn std::fmt::Display| {
            Failure::new(Code::Usage, format!("{name} cannot be used for an upgrade"))
                .because(why)
                .next("specify a rungd binary for Linux, or the .tar.gz archive of a release")
        };
        let mut content = File::open(path).and_then(read_all).map_err(|error| unusable(&error))?;
        let mut sha256 = checksum(&content);
        if sha256 != expected_sha256 {
            return Err(Failure::new(Code::Usage, format!("{name} does not match --sha256"))
                .because(format!("its checksum is {sha256}"))
                .next("download the file again, and compare it with the release's SHA256SUMS"));
        }
        if content.starts_with(GZIP_MAGIC) {
            content = extract(&content).map_err(|error| unusable(&error))?;
            sha256 = checksum(&content);
        }
        let architecture =
            architecture(&content).ok_or_else(|| unusable(&"it is not a Linux executable"))?;
        Ok(Self { content, sha256, architecture })
    }

    /// Its layer is unknown until the upload.
    pub fn describe(&self) -> Binary {
        Binary {
            layer: Digest([0; 32]),
            sha256: self.sha256.clone(),
            size: self.content.len() as u64,
            architecture: self.architecture.to_owned(),
        }
    }

    /// Returns the layer and its size.
    pub fn pack(&self) -> Result<(File, u64), Failure> {
        let mut layer = tempfile::tempfile().map_err(|error| {
            Failure::new(Code::DiskFailed, "a temporary file cannot be created").because(error)
        })?;
        let mut writer = Writer::layer(&mut layer, Binary::LAYER_OWNER, &Limits::default())?;
        writer.file(Binary::LAYER_FILE, true, self.content.len() as u64, &self.content[..])?;
        let (_, size) = writer.finish()?;
        Ok((layer, size))
    }
}

fn checksum(bytes: &[u8]) -> String {
    digest(&SHA256, bytes).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

fn read_all(source: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if source.take(Binary::MAX_BYTES + 1).read_to_end(&mut bytes)? as u64 > Binary::MAX_BYTES {
        return Err(io::Error::other("it is larger than 1 GiB"));
    }
    Ok(bytes)
}

fn extract(archive: &[u8]) -> io::Result<Vec<u8>> {
    let decoder = flate2::read::GzDecoder::new(archive).take(4 * Binary::MAX_BYTES);
    let mut archive = tar::Archive::new(decoder);
    for entry in archive.entries()? {
        let entry = entry?;
        if entry.header().entry_type().is_file() && entry.path()?.ends_with("bin/rungd") {
            return read_all(entry);
        }
    }
    Err(io::Error::other("the archive has no bin/rungd"))
}

fn architecture(content: &[u8]) -> Option<&'static str> {
    let header = content.first_chunk::<20>().filter(|it| it.starts_with(ELF_MAGIC))?;
    let (is_big_endian, bytes) = (header[5] == 2, [header[18], header[19]]);
    let machine = if is_big_endian { u16::from_be_bytes(bytes) } else { u16::from_le_bytes(bytes) };
    Some(ARCHITECTURES.iter().find(|(it, _)| *it == machine).map_or("unknown", |(_, name)| name))
}

#[cfg(test)]
mod tests {
    use super::*;

    const AARCH64: &[u8] = b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0\x03\0\xb7\0code";

    fn read(content: &[u8], sha256: &str) -> Result<Binary, Failure> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, content).unwrap();
        Executable::read(file.path(), sha256).map(|it| it.describe())
    }

    fn archive(paths: &[&str]) -> Vec<u8> {
        let encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        let mut builder = tar::Builder::new(encoder);
        for path in paths {
            let content = if path.ends_with("rungd") { AARCH64 } else { b"other" };
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            builder.append_data(&mut header, path, content).unwrap();
        }
        builder.into_inner().unwrap().finish().unwrap()
    }

    #[test]
    fn a_binary_and_its_archive_describe_the_same_upgrade() {
        let binary = read(AARCH64, &checksum(AARCH64)).unwrap();
        assert_eq!((binary.architecture.as_str(), binary.size), ("aarch64", 24));
        let archive = archive(&["rung-1/bin/ctl", "rung-1/bin/rungd"]);
        assert_eq!(read(&archive, &checksum(&archive)), Ok(binary));
    }

    #[test]
    fn other_files_and_a_wrong_checksum_are_refused() {
        assert!(read(AARCH64, &checksum(b"")).unwrap_err().what.contains("does not match"));
        let complete = archive(&["bin/rungd"]);
        for content in [b"", &AARCH64[..19], b"!<arch>\n", &archive(&["bin/ctl"]), &complete[..30]]
        {
            let failure = read(content, &checksum(content)).unwrap_err();
            assert!(failure.what.contains("cannot be used"), "{failure}");
        }
    }
}
