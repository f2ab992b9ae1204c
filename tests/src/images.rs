//! OCI images assembled from this machine's files, and a registry on loopback that serves them.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use crate::cluster::SOON;
use crate::run;

/// Copies a file from this machine to the same path below `root`, following links.
pub fn copy_file(root: &Path, file: &str) {
    let target = root.join(file.trim_start_matches('/'));
    fs::create_dir_all(target.parent().unwrap()).unwrap();
    fs::copy(file, &target).unwrap_or_else(|error| panic!("cannot copy {file}: {error}"));
}

/// Copies a program and the shared libraries that it loads.
pub fn copy_program(root: &Path, program: &str) {
    copy_file(root, program);
    let libraries = run(Command::new("ldd").arg(program), SOON).stdout;
    for library in libraries.split_whitespace().filter(|word| word.starts_with('/')) {
        copy_file(root, library);
    }
}

/// Writes an executable file below `root`.
pub fn write_file(root: &Path, path: &str, content: &str) {
    let target = root.join(path);
    fs::create_dir_all(target.parent().unwrap()).unwrap();
    fs::write(&target, content).unwrap();
    fs::set_permissions(target, fs::Permissions::from_mode(0o755)).unwrap();
}

/// An OCI layout with one image.
pub struct Layout {
    directory: PathBuf,
    manifest: PathBuf,
}

impl Layout {
    /// Makes a gzip layer of each folder. `settings` has `Cmd`, `Env` and so on.
    pub fn new(directory: PathBuf, layers: &[&Path], settings: &Value) -> Self {
        fs::create_dir_all(directory.join("blobs/sha256")).unwrap();
        let mut layout = Self { manifest: PathBuf::new(), directory };
        let (diff_ids, layers): (Vec<_>, Vec<_>) =
            layers.iter().map(|folder| layout.add_layer(folder)).unzip();
        let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
        let config = json!({
            "os": "linux", "architecture": architecture, "config": settings,
            "rootfs": { "type": "layers", "diff_ids": diff_ids },
        });
        let config = layout.add_json("config", &config);
        let manifest = json!({ "schemaVersion": 2, "config": config, "layers": layers });
        let manifest = layout.add_json("manifest", &manifest);
        layout.manifest = blob(&layout.directory, manifest["digest"].as_str().unwrap());
        let index = json!({ "schemaVersion": 2, "manifests": [manifest] });
        fs::write(layout.directory.join("index.json"), index.to_string()).unwrap();
        fs::write(layout.directory.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)
            .unwrap();
        layout
    }

    /// Returns the digest of the tar file and the descriptor of the compressed layer.
    fn add_layer(&self, folder: &Path) -> (String, Value) {
        let path = self.directory.join("layer");
        tar(folder, &path);
        let diff_id = sha256(&path);
        run(Command::new("gzip").arg("-1").arg(&path), SOON).expect(0);
        (diff_id, self.add(&path.with_extension("gz"), "layer.v1.tar+gzip"))
    }

    fn add_json(&self, kind: &str, document: &Value) -> Value {
        let path = self.directory.join(kind);
        fs::write(&path, document.to_string()).unwrap();
        self.add(&path, &format!("{kind}.v1+json"))
    }

    fn add(&self, file: &Path, kind: &str) -> Value {
        let (digest, size) = (sha256(file), fs::metadata(file).unwrap().len());
        fs::rename(file, blob(&self.directory, &digest)).unwrap();
        let media_type = format!("application/vnd.oci.image.{kind}");
        json!({ "mediaType": media_type, "digest": digest, "size": size })
    }

    /// Packs the layout and returns the archive's path.
    pub fn archive(&self) -> String {
        let path = self.directory.with_extension("tar");
        tar(&self.directory, &path);
        path.display().to_string()
    }

    /// Serves the image under every name, until the test process exits.
    pub fn serve(&self) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (directory, manifest) = (self.directory.clone(), self.manifest.clone());
        std::thread::spawn(move || {
            listener
                .incoming()
                .flatten()
                .for_each(|stream| respond(&stream, &directory, &manifest));
        });
        address
    }
}

fn respond(mut stream: &TcpStream, directory: &Path, manifest: &Path) {
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let Some(path) = head.first().and_then(|line| line.split(' ').nth(1)) else { return };
    let body = match path.split_once("/blobs/") {
        Some((_, digest)) => fs::read(blob(directory, digest)).unwrap(),
        None => fs::read(manifest).unwrap(),
    };
    let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
    let _ = stream.write_all(&[head.as_bytes(), &body].concat());
}

fn blob(directory: &Path, digest: &str) -> PathBuf {
    directory.join("blobs").join(digest.replace(':', "/"))
}

fn tar(folder: &Path, archive: &Path) {
    run(Command::new("tar").arg("-cf").arg(archive).arg("-C").arg(folder).arg("."), SOON).expect(0);
}

fn sha256(file: &Path) -> String {
    format!("sha256:{}", &run(Command::new("sha256sum").arg(file), SOON).expect(0).stdout[..64])
}
