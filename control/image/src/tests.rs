//! Images assembled in memory, read from archives and from a registry on loopback.

mod registry;

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use rung_bundle::archive::{Item, visit, visit_with_attributes};
use serde_json::{Value, json};
use tar::EntryType;

use super::*;

/// Builds a tar file from `dir/`, `file=content`, `program*content`, `link->target`,
/// `hard=>target` and `device!`. Names that fit are stored verbatim.
fn layer(entries: &[&str]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for entry in entries {
        let kinds = [
            ("->", EntryType::Symlink),
            ("=>", EntryType::Link),
            ("=", EntryType::Regular),
            ("*", EntryType::Regular),
            ("!", EntryType::Char),
        ];
        let found = kinds.iter().find_map(|(mark, kind)| Some((entry.split_once(mark)?, *kind)));
        let ((path, rest), kind) = found.unwrap_or(((entry, ""), EntryType::Directory));
        let mut header = tar::Header::new_ustar();
        if path.len() > 100 {
            builder.append_pax_extensions([("path", path.as_bytes())]).unwrap();
        } else {
            header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        }
        let content = if kind.is_file() { rest } else { "" };
        if !kind.is_file() {
            header.set_link_name_literal(rest).unwrap();
        }
        header.set_entry_type(kind);
        header.set_uid(33);
        header.set_mtime(7);
        header.set_mode(if entry.contains('*') { 0o4755 } else { 0o644 });
        header.set_size(content.len() as u64);
        header.set_cksum();
        builder.append(&header, content.as_bytes()).unwrap();
    }
    builder.into_inner().unwrap()
}

/// Lists a tree in the notation of [`layer`], as a node would read it.
fn listing(tree: Tree) -> Vec<String> {
    let layers = tree.write("shop", Mode::Process, 1, &mut Default::default()).unwrap();
    layer_listing(&layers[0])
}

fn layer_listing(layer: &Layer) -> Vec<String> {
    let mut lines = Vec::new();
    visit(layer.file.as_ref().unwrap(), &Limits::default(), &mut |item| {
        lines.push(match item {
            Item::Directory { path } => format!("{path}/"),
            Item::Symlink { path, target } => format!("{path}->{target}"),
            Item::File { path, executable, content } => {
                let mark = if executable { '*' } else { '=' };
                format!("{path}{mark}{}", std::io::read_to_string(content).unwrap())
            }
        });
        Ok(())
    })
    .unwrap();
    assert_eq!(lines.remove(0), ".rung-layer=shop");
    lines
}

fn flatten(layers: &[&[&str]], limits: &Limits) -> Result<Vec<String>, ImageError> {
    let mut tree = Tree::new(limits)?;
    layers.iter().try_for_each(|entries| tree.apply(&layer(entries)[..]))?;
    Ok(listing(tree))
}

fn flat(layers: &[&[&str]]) -> Vec<String> {
    flatten(layers, &Limits::default()).unwrap()
}

#[test]
fn the_static_directory_is_the_first_layer() {
    let mut tree = Tree::new(&Limits::default()).unwrap();
    tree.apply(&layer(&["app/a=1", "app/web/b=2", "app/web2=3", "srv->app"])[..]).unwrap();
    tree.apply(&layer(&["app/web/c=4"])[..]).unwrap();
    for dir in ["/none", "/app/a"] {
        assert!(matches!(tree.set_static_dir(dir), Err(ImageError::StaticMissing(_))), "{dir}");
    }
    assert!(tree.set_static_dir("/srv/web").unwrap_err().to_string().ends_with("to /app/web"));
    tree.set_static_dir("/app/web").unwrap();
    let layers = tree.write("shop", Mode::Process, 48, &mut Default::default()).unwrap();
    assert_eq!(
        Vec::from_iter(layers.iter().map(|it| layer_listing(it).join(" "))),
        ["app/ app/web/ app/web/b=2 app/web/c=4", "app/ app/a=1 app/web2=3 srv->app"]
    );
}

#[test]
fn whiteouts_hide_only_lower_layers() {
    let lower: &[&str] = &["a/b/old=1", "a/c=1", "a.b=1", "d/e=1", "f=1", "g/h=1"];
    let upper = ["a/b/new=2", "a/.wh..wh..opq=", ".wh.d=", "f=2", ".wh.f=", "g=2", ".wh.none="];
    assert_eq!(flat(&[lower, &upper]), ["a/", "a.b=1", "a/b/", "a/b/new=2", "f=2", "g=2"]);
    assert_eq!(flat(&[lower, &["x=2", ".wh..wh..opq="]]), ["x=2"]);
}

#[test]
fn paths_and_links_resolve_inside_the_image() {
    let lower: &[&str] =
        &["./", "usr/bin/", "bin->usr/bin", "up->../../..", "usr/abs->/etc", "l->usr"];
    let upper = ["bin/sh*1", "up/a=2", "usr/abs/b=3", "../../c=4", "/d=5", "l/", ".rung-layer=x"];
    let expected = "a=2 bin->usr/bin c=4 d=5 etc/ etc/b=3 l/ up->../../.. usr/ usr/abs->/etc \
                    usr/bin/ usr/bin/sh*1";
    assert_eq!(flat(&[lower, &upper]).join(" "), expected);
}

#[test]
fn hard_links_keep_their_content_and_devices_are_skipped() {
    let long = format!("{}=4", "n".repeat(200));
    let lower: &[&str] = &["a=1", "b=>a", "p*2", "q=>./p", "d/r=>p", "null!", "bad\n=1", &long];
    assert_eq!(flat(&[lower, &["a=3"]]), ["a=3", "b=1", "d/", "d/r*2", &long, "p*2", "q->p"]);
}

#[test]
fn every_layer_has_the_owners_and_modes_of_its_entries_and_their_parents() {
    let (mut tree, mut lines) = (Tree::new(&Limits::default()).unwrap(), Vec::new());
    tree.apply(&layer(&["a/", &format!("a/big={}", "x".repeat(9 << 20))])[..]).unwrap();
    tree.apply(&layer(&["a/b/su*1"])[..]).unwrap();
    for layer in tree.write("shop", Mode::Container, 48, &mut Default::default()).unwrap() {
        let read = visit_with_attributes(
            layer.file.as_ref().unwrap(),
            &Limits::default(),
            &mut |item, it| {
                if let Item::File { content, .. } = item {
                    std::io::read_to_string(content).unwrap();
                }
                lines.push(format!("{}:{:o}@{}", it.uid, it.mode, it.mtime));
                Ok(())
            },
        );
        read.unwrap();
    }
    assert_eq!(lines.join(" "), "0:644@0 33:644@0 33:644@7 0:644@0 33:644@0 0:755@0 33:4755@7");
}

#[test]
fn invalid_and_oversized_layers_are_rejected() {
    let limits = Limits { entries: 4, decompressed: 4 << 20, ..Limits::default() };
    let (name, file) = (format!("{}=", "n".repeat(2 << 20)), format!("a={}", "x".repeat(3 << 20)));
    let cases: [(&[&str], &str); 6] = [
        (&["a->b", "b->a", "a/c=1"], "too many levels"),
        (&["a=1", "a/b/c=1"], "not a directory"),
        (&["a=>b"], "no target"),
        (&["a/b/c/d/e=1"], "4 entries"),
        (&[&name], "bytes per header"),
        (&[&file, &file], "4194304 bytes"),
    ];
    for (entries, cause) in cases {
        let error = flatten(&[entries], &limits).unwrap_err().to_string();
        assert!(error.contains(cause), "{cause}: {error}");
    }
    let truncated = Tree::new(&limits).unwrap().apply(&layer(&["a=12345"])[..514]);
    assert!(truncated.unwrap_err().to_string().contains("ends before"));
}

fn sha256(bytes: &[u8]) -> String {
    let hash = ring::digest::digest(&ring::digest::SHA256, bytes);
    hash.as_ref().iter().fold("sha256:".to_owned(), |text, byte| format!("{text}{byte:02x}"))
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

const FILES: [&str; 3] = ["b=2", "c=3", "srv/"];

/// A multi-platform image with a gzip layer and a zstd layer, which flattens to [`FILES`].
struct Fixture {
    blobs: BTreeMap<String, Vec<u8>>,
    index: Vec<u8>,
    config: Vec<u8>,
    tars: [Vec<u8>; 2],
}

impl Fixture {
    fn new() -> Self {
        let mut blobs = BTreeMap::new();
        let mut add = |bytes: Vec<u8>| {
            let descriptor = json!({ "digest": sha256(&bytes), "size": bytes.len() });
            blobs.insert(sha256(&bytes), bytes);
            descriptor
        };
        let tars = [layer(&["a=1", "b=2"]), layer(&[".wh.a=", "c=3"])];
        let config = json!({
            "os": "linux", "architecture": "amd64",
            "config": { "Entrypoint": ["run"], "Cmd": ["it"], "Env": null, "WorkingDir": "/srv/",
                        "ExposedPorts": { "80/tcp": {}, "53/udp": {} } },
            "rootfs": { "diff_ids": [sha256(&tars[0]), sha256(&tars[1])] },
        });
        let config = config.to_string().into_bytes();
        let layers = [add(gzip(&tars[0])), add(zstd::encode_all(&tars[1][..], 1).unwrap())];
        let manifest = json!({ "config": add(config.clone()), "layers": layers });
        let on = |architecture: &str, mut descriptor: Value| {
            descriptor["platform"] = json!({ "os": "linux", "architecture": architecture });
            descriptor
        };
        let manifests =
            [on("arm64", add(b"{}".into())), on("amd64", add(manifest.to_string().into()))];
        let index = json!({ "manifests": manifests }).to_string().into_bytes();
        add(index.clone());
        Self { blobs, index, config, tars }
    }

    fn oci_archive(&self) -> Vec<u8> {
        let index = json!({ "manifests": [{ "digest": sha256(&self.index), "size": 1 }] });
        let path = |digest: &str| format!("blobs/{}", digest.replace(':', "/"));
        let blobs = self.blobs.iter().map(|(digest, bytes)| (path(digest), bytes.clone()));
        archive_of(blobs.chain([("index.json".to_owned(), index.to_string().into())]))
    }

    fn docker_archive(&self) -> Vec<u8> {
        let manifest = json!([{ "Config": "c.json", "Layers": ["1/layer.tar", "2.tar.gz"] }]);
        archive_of([
            ("1/layer.tar".to_owned(), self.tars[0].clone()),
            ("2.tar.gz".to_owned(), gzip(&self.tars[1])),
            ("c.json".to_owned(), self.config.clone()),
            ("manifest.json".to_owned(), manifest.to_string().into()),
        ])
    }

    /// Changes the first layer in ways that only its digests reveal.
    fn tamper(&mut self) {
        // The time in the gzip header.
        self.blobs.get_mut(&sha256(&gzip(&self.tars[0]))).unwrap()[4] ^= 1;
        self.tars[0] = layer(&["a=1", "b=9"]);
    }
}

fn archive_of(files: impl IntoIterator<Item = (String, Vec<u8>)>) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (path, bytes) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        builder.append_data(&mut header, path, &bytes[..]).unwrap();
    }
    builder.into_inner().unwrap()
}

fn options() -> RegistryOptions {
    RegistryOptions {
        docker_config: None,
        ca_file: None,
        timeout: Duration::from_secs(30),
        retry_delay: Duration::ZERO,
    }
}

fn load(
    source: &Source,
    architecture: &str,
    options: &RegistryOptions,
) -> Result<Vec<String>, ImageError> {
    let mut image = Image::open(source, architecture, options, &Limits::default())?;
    assert_eq!([&image.config.entrypoint[0], &image.config.command[0]], ["run", "it"]);
    assert_eq!((&image.config.tcp_ports, &*image.config.workdir), (&[80].into(), "/srv"));
    image.flatten(&mut |_, _| {}).map(listing)
}

fn load_archive(bytes: &[u8], architecture: &str) -> Result<Vec<String>, ImageError> {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(bytes).unwrap();
    load(&Source::Archive(file.path().to_owned()), architecture, &options())
}

#[test]
fn all_archive_formats_give_the_same_files_and_are_verified() {
    let mut image = Fixture::new();
    for archive in [image.oci_archive(), image.docker_archive(), gzip(&image.docker_archive())] {
        assert_eq!(load_archive(&archive, "amd64").unwrap(), FILES);
        assert!(matches!(load_archive(&archive, "s390x"), Err(ImageError::Platform { .. })));
        assert!(load_archive(&archive[..archive.len() / 2], "amd64").is_err());
    }
    image.tamper();
    for archive in [image.oci_archive(), image.docker_archive()] {
        assert!(matches!(load_archive(&archive, "amd64"), Err(ImageError::Digest { .. })));
    }
    for other in [Vec::new(), vec![b'x'; 2000], layer(&["bin/sh*1"])] {
        assert!(matches!(load_archive(&other, "amd64"), Err(ImageError::NotAnImage(_))));
    }
}

#[test]
fn the_nodes_select_the_architecture() {
    let platforms = ["aarch64-debian-12", "aarch64-arch", "x86_64-debian-12"].map(String::from);
    assert_eq!(crate::architecture(&platforms[..2]).unwrap(), "arm64");
    assert_eq!(crate::architecture(&platforms[2..]).unwrap(), "amd64");
    assert!(matches!(crate::architecture(&platforms), Err(ImageError::MixedNodes(_))));
}

#[test]
fn only_a_changed_or_missing_layer_is_converted_again() {
    let convert = |cache: &mut crate::LayerCache, small: &str| {
        let mut tree = Tree::new(&Limits::default()).unwrap();
        tree.apply(&layer(&[&format!("big={}", "x".repeat(9 << 20)), small])[..]).unwrap();
        let layers = tree.write("shop", Mode::Container, 48, cache).unwrap();
        layers.iter().filter(|layer| layer.file.is_some()).count()
    };
    let cache = &mut Default::default();
    assert_eq!(["a=1", "a=1", "a=2", "a*2"].map(|small| convert(cache, small)), [2, 0, 1, 1]);
    cache.retain(&[]);
    assert_eq!(convert(cache, "a=1"), 2);
}

#[test]
fn the_index_of_docker_save_may_list_images_that_the_archive_lacks() {
    let Fixture { config, tars, .. } = Fixture::new();
    let index = serde_json::json!({ "manifests": [{ "digest": sha256(b"absent"), "size": 6 }] });
    let files = [
        ("index.json", index.to_string().into_bytes()),
        ("manifest.json", br#"[{"Config": "blobs/c", "Layers": ["1", "2"]}]"#.to_vec()),
        ("blobs/c", config),
        ("1", gzip(&tars[0])),
        ("2", gzip(&tars[1])),
    ];
    let archive = archive_of(files.map(|(name, bytes)| (name.to_owned(), bytes)));
    assert_eq!(load_archive(&archive, "amd64").unwrap(), FILES);
}
