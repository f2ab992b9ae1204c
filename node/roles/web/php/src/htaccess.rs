//! The `.htaccess` directives with which apps protect whole directories. Others are ignored.

use std::fs::File;
use std::io::Read;
use std::path::Path;

const MAX_BYTES: u64 = 1024 * 1024;

/// The rules in effect in a directory.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Access {
    pub denied: bool,
    /// `php_flag engine off`, as found in upload directories.
    pub no_scripts: bool,
}

impl Access {
    /// The rules of the subdirectory `dir`. A file that cannot be read denies access.
    pub fn enter(self, dir: &Path) -> Access {
        let (path, mut bytes) = (dir.join(".htaccess"), Vec::new());
        if !path.is_file() {
            return self;
        }
        let read = File::open(path).and_then(|file| file.take(MAX_BYTES).read_to_end(&mut bytes));
        if read.is_err() || bytes.len() as u64 == MAX_BYTES {
            return Access { denied: true, ..self };
        }
        // Comments are often in Latin-1.
        let lossy = |_| String::from_utf8_lossy(&bytes).into_owned();
        self.apply(&rung_bundle::text::decode(&bytes).unwrap_or_else(lossy))
    }

    fn apply(mut self, text: &str) -> Access {
        let (mut denies, mut grants) = (false, false);
        // For each open section, whether it applies to every request.
        let mut sections: Vec<bool> = Vec::new();
        let mut conditions = 0_usize;
        for line in text.to_ascii_lowercase().lines() {
            let words = line.split([' ', '\t', '"', '>']).filter(|word| !word.is_empty());
            match words.collect::<Vec<_>>()[..] {
                [tag, ..] if tag.starts_with("</") => {
                    conditions -= usize::from(sections.pop() == Some(false));
                }
                ["<ifmodule" | "<ifversion" | "<requireall", ..]
                | ["<files", "*" | "*.*"]
                | ["<filesmatch", ".*" | "^.*$"]
                | ["<files", "~", ".*" | "^.*$"] => sections.push(true),
                [tag, ..] if tag.starts_with('<') => {
                    sections.push(false);
                    conditions += 1;
                }
                _ if conditions > 0 => {}
                ["require", "all", "granted", ..] | ["allow", "from", "all", ..] => grants = true,
                ["require", "not", ..] => {}
                // Logins and address lists are not checked, so what they protect stays closed.
                ["require", _, ..] | ["deny", "from", "all", ..] => denies = true,
                ["php_flag", "engine", "off" | "0", ..] => self.no_scripts = true,
                _ => {}
            }
        }
        Access { denied: denies || (self.denied && !grants), ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rules_for_the_whole_directory_deny_it() {
        for (text, denied) in [
            ("Require all denied\nSatisfy All", true),
            ("Order deny,allow\n\tDeny  from ALL", true),
            ("<IfModule mod_authz_core.c>\nRequire all denied\n</IfModule>", true),
            ("<Files \"*\">\nDeny from all\n</Files>", true),
            ("<Files a.txt>\nRequire all granted\n</Files>\nRequire all denied", true),
            ("AuthType Basic\nRequire valid-user", true),
            ("# Deny from all", false),
            ("Deny from 192.0.2.1", false),
            (
                "<FilesMatch \"\\.ini$\">\n<IfModule x>\nDeny from all\n</IfModule>\n</FilesMatch>",
                false,
            ),
            ("</Files>\nRewriteEngine On", false),
        ] {
            assert_eq!(Access::default().apply(text).denied, denied, "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn any_nesting_is_accepted(text in "((</?(Files|IfModule) ?[*a]?>|Deny from all|.{0,9})\n){0,20}") {
            let denied = Access::default().apply(&text).denied;
            assert!(!denied || text.contains("Deny from all") || text.to_lowercase().contains("require"));
            assert!(Access::default().apply(&format!("Deny from all\n{text}")).denied);
        }
    }
}
