//! Infers a Python version from pinned dependencies, whose metadata rarely has an upper bound, and
//! recognizes requirements that only their author's machine can satisfy.

use crate::build::version::{Wanted, matches};

/// Packages and their versions, with the Python versions on which they install and import.
/// Earlier rows win a conflict.
const LIMITS: &[(&str, &str, &str)] = &[
    ("django", ">=6", ">=3.12"),
    ("django", "5", ">=3.10"),
    ("django", "4", ">=3.8"),
    ("django", "<1.11.17", "<3.7"),
    ("django", "<2.1", "<3.8"),
    ("django", "<4", "<3.12"),
    ("markupsafe", "1.0", "<3.7"),
    ("markupsafe", "<1", "<3.10"),
    ("werkzeug", "<0.15.5", "<3.8"),
    ("jinja2", "<2.11", "<3.10"),
    ("urllib3", "<1.23", "<3.10"),
    ("requests", "<2.19", "<3.10"),
    ("pytz", "<2018.5", "<3.10"),
    ("six", "<1.16", "<3.12"),
    ("gunicorn", "<21", "<3.12"),
    ("psycopg2", "<2.7.5", "<3.7"),
    ("psycopg2", "<2.8.4", "<3.8"),
    ("psycopg2", "<2.9", "<3.11"),
    ("psycopg2-binary", "<2.7.5", "<3.7"),
    ("psycopg2-binary", "<2.8.4", "<3.8"),
    ("psycopg2-binary", "<2.9", "<3.9"),
    ("psycopg2-binary", "<2.9.5", "<3.11"),
    ("pillow", "<5.2", "<3.7"),
    ("pillow", "<6.2.1", "<3.8"),
    ("pillow", "<8.3.2", "<3.9"),
    ("numpy", "<1.14.5", "<3.7"),
    ("numpy", "<1.17.3", "<3.8"),
    ("numpy", "<1.21.2", "<3.9"),
    ("numpy", "<1.23.2", "<3.11"),
    ("pandas", "<0.25.2", "<3.8"),
    ("pandas", "<1.3.4", "<3.9"),
    ("pandas", "<1.5", "<3.11"),
    ("scikit-learn", "<0.22", "<3.8"),
    ("scikit-learn", "<1.0.2", "<3.9"),
    ("scikit-learn", "<1.1.3", "<3.11"),
    ("greenlet", "<1.1.3", "<3.11"),
    ("pydantic", "<1.9.1", "<3.11"),
    ("pyyaml", "5.4", "<3.10"),
    ("backports-zoneinfo", "<1", "<3.9"),
    ("typed-ast", "<1.4.1", "<3.8"),
    ("typed-ast", "<1.5", "<3.10"),
    ("cffi", "<1.14.3", "<3.9"),
    ("lxml", "<4.6.3", "<3.9"),
    ("lxml", "<4.9.1", "<3.11"),
    ("scipy", "<1.7.2", "<3.9"),
    ("scipy", "<1.9.2", "<3.11"),
    ("matplotlib", "<3.5", "<3.9"),
    ("gevent", "<21.8", "<3.9"),
    ("eventlet", "<0.33", "<3.10"),
    ("dnspython", "<2", "<3.10"),
    ("python-dateutil", "<2.7", "<3.10"),
    ("wrapt", "<1.14", "<3.11"),
];

/// `pip freeze` lists these on Windows, macOS, Ubuntu or Anaconda, or they are part of Python.
/// PyPI has no release of them for Linux.
const UNINSTALLABLE: &str = "pkg-resources pywin32 pypiwin32 pywinpty twisted-iocpsupport \
    windows-curses python-magic-bin pyobjc pyobjc-core apturl command-not-found cupshelpers \
    language-selector python-apt ubuntu-advantage-tools ubuntu-drivers-common ubuntu-pro-client \
    ufw unattended-upgrades cloud-init anaconda-navigator conda-build navigator-updater \
    sqlite3 os sys json re random math time smtplib tkinter venv base64 collections csv \
    functools hashlib io itertools pickle shutil socket string subprocess threading unittest urllib";

/// The other packages of Ubuntu's own Python. Most need a desktop's libraries to compile.
const UBUNTU: &str = "brlapi dbus-python defer distro-info duplicity louis netifaces pycairo pycups \
    pygobject python-debian sos systemd-python usb-creator xkit";

/// Whether a line is part of Ubuntu, in a file that lists the packages of a whole system.
pub(super) fn is_ubuntu_package(line: &str) -> bool {
    let name = super::normalize(line);
    UBUNTU.split(' ').any(|it| it == name)
}

/// A line of a requirements file as it applies on a node, if it does.
pub(super) fn portable(line: &str, repairs_pins: bool) -> Option<&str> {
    let name = super::normalize(line);
    if line.contains([';', '\\']) {
        return Some(line);
    } else if let Some((package, path)) = line.split_once(" @ file:///") {
        // In a conda environment, `pip freeze` prints the directory of the package's build.
        if path.trim_end().ends_with("/work")
            || path.contains("/work/") && path.contains('_') && !path.contains('$')
        {
            return portable(package, repairs_pins);
        }
    }
    // These neither compile against PostgreSQL 10 or newer, nor have wheels.
    let is_old = || line.split_once("==").is_some_and(|it| matches(it.1.trim(), "<2.7"));
    if repairs_pins && name == "psycopg2" && is_old() {
        return Some("psycopg2==2.7.7");
    }
    let is_foreign = UNINSTALLABLE.split(' ').any(|it| it == name) || name.starts_with("pyobjc-");
    (!is_foreign || line.contains('/')).then_some(line)
}

/// Adds the preferences that follow from the `name==version` lines of `requirements`.
pub(super) fn infer(wanted: &mut Wanted, requirements: &str) {
    let pins = requirements.lines().filter_map(|line| {
        let (name, version) = line.split(';').next()?.split_once("==")?;
        Some((super::normalize(name), version.trim()))
    });
    let pins: std::collections::BTreeMap<_, _> = pins.collect();
    for (package, versions, python) in LIMITS {
        if pins.get(*package).is_some_and(|version| matches(version, versions)) {
            wanted.prefer(package, python);
        }
    }
}
