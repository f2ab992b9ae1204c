//! Images: a flattened layer is one that nodes accept, and a completed manifest is valid.
#![no_main]

use std::io::Write;

use libfuzzer_sys::fuzz_target;
use rung_bundle::{ArchiveError, Limits, inspect};
use rung_image::{
    Challenge, Config, Image, ImageError, Mode, Reference, RegistryOptions, Source, Template, Tree,
};

const LIMITS: Limits =
    Limits { compressed: 1 << 20, decompressed: 4 << 20, entries: 1000, ratio: 500 };

fuzz_target!(|input: &[u8]| {
    let Some((kind, input)) = input.split_first() else { return };
    let result = match kind % 3 {
        0 => return strings(input),
        1 => entry_list(&String::from_utf8_lossy(input)),
        _ => archive(input),
    };
    for layer in result
        .and_then(|tree| tree.write("app", Mode::Container, 48, &mut Default::default()))
        .unwrap_or_default()
    {
        let read = inspect(layer.file.as_ref().unwrap(), &LIMITS);
        assert!(matches!(read, Ok(_) | Err(ArchiveError::TooLarge { .. })), "{read:?}");
    }
});

fn strings(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    Challenge::parse(&text);
    if let Ok(reference) = text.parse::<Reference>() {
        let again = reference.to_string().parse::<Reference>();
        assert!(text.len() > 400 || again.is_ok_and(|it| it.to_string() == reference.to_string()));
    }
    if let Ok(template) = Template::read(input) {
        let config =
            Config { command: vec!["a b".into()], workdir: "/".into(), ..Config::default() };
        let text = template.complete(&config, &[rung_proto::Digest([0; 32])], Mode::Container);
        assert!(text.is_ok() || template.manifest.container().is_none(), "{text:?}");
    }
}

/// Layers are separated by empty lines. A line is a tar type flag, a path, and a link's target.
fn entry_list(text: &str) -> Result<Tree, ImageError> {
    let mut tree = Tree::new(&LIMITS)?;
    for layer in text.split("\n\n") {
        let mut tar = tar::Builder::new(Vec::new());
        for line in layer.lines() {
            let Some((flag, rest)) = line.split_at_checked(1) else { continue };
            let (path, target) = rest.split_once(' ').unwrap_or((rest, ""));
            let mut header = tar::Header::new_gnu();
            let fields = header.as_old_mut();
            fields.name.iter_mut().zip(path.bytes()).for_each(|(to, byte)| *to = byte);
            fields.linkname.iter_mut().zip(target.bytes()).for_each(|(to, byte)| *to = byte);
            fields.linkflag = [flag.as_bytes()[0]];
            header.set_mode(0o755);
            header.set_size(target.len() as u64);
            header.set_cksum();
            tar.append(&header, target.as_bytes()).unwrap();
        }
        tree.apply(&tar.into_inner().unwrap()[..])?;
    }
    Ok(tree)
}

fn archive(bytes: &[u8]) -> Result<Tree, ImageError> {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(bytes).unwrap();
    let source = Source::Archive(file.path().to_owned());
    let mut image = Image::open(&source, "amd64", &RegistryOptions::from_env(), &LIMITS)?;
    image.flatten(&mut |_, _| {})
}
