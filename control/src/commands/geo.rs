//! `ctl dc geo` and `ctl dc locate`, and the lists of networks for `ctl dc near`.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use rung_api::endpoints::GetGeoRouting;
use rung_api::{Change, GeoDatabase, GeoRouting};
use rung_bundle::Limits;
use rung_bundle::writer::Writer;
use rung_proto::{Code, Failure, Prefix};

use super::deploy::upload;
use crate::args::ChangeOptions;
use crate::client::Client;
use crate::files::read_text;
use crate::output::{Exit, Screen, Trouble};
use crate::render::table::{Cell, Table};
use crate::render::text::clean;
use crate::{meter, mutation};

/// The largest commercial city databases have a few hundred MB.
const MAX_FILE_BYTES: u64 = 2 << 30;

pub async fn show(screen: &Screen, client: &Client) -> Result<Exit, Trouble> {
    let geo = client.fetch(GetGeoRouting).await?;
    let names = |geo: &GeoRouting| geo.locations.keys().cloned().collect();
    screen.show(&geo, names, |geo| {
        let database = geo.database.as_ref().map_or("none".to_owned(), describe);
        format!("database: {database}\n{}", screen.table(&table(geo)))
    });
    warn(screen, &geo);
    Ok(Exit::Done)
}

/// Makes a change, and reports what is still missing for clients to be located.
pub async fn change(
    screen: &Screen,
    client: &Client,
    change: Change,
    options: &ChangeOptions,
) -> Result<Exit, Trouble> {
    let mut geo = client.fetch(GetGeoRouting).await?;
    match &change {
        Change::SetGeoDatabase { database } => geo.database.clone_from(database),
        Change::LocateDc { dc, location } => {
            geo.locations.insert(dc.clone(), location.clone());
            geo.locations.retain(|_, location| !location.is_empty());
        }
        _ => {}
    }
    let exit = mutation::run(screen, client, change, options).await?;
    warn(screen, &geo);
    Ok(exit)
}

/// Compiles an MMDB file, and stores the result on several nodes.
pub async fn upload_database(
    screen: &Screen,
    client: &Client,
    path: PathBuf,
) -> Result<GeoDatabase, Trouble> {
    let compiling = tokio::task::spawn_blocking(move || compile(&path));
    let compiled = meter::show(screen, compiling, || "reading the database".to_owned()).await;
    let (database, layer, size) = compiled
        .map_err(|error| Trouble::internal("cannot compile the geolocation database", error))??;
    screen.note(&format!("read {}", describe(&database)));
    upload(screen, client, layer, size).await?;
    Ok(database)
}

/// Returns the layer and its size.
fn compile(path: &Path) -> Result<(GeoDatabase, File, u64), Failure> {
    let file = read_file(path).map_err(|error| {
        Failure::new(Code::Usage, format!("{} cannot be read", path.display())).because(error)
    })?;
    let compiled = rung_geo::compile_mmdb(&file).map_err(|error| {
        Failure::new(Code::Usage, format!("{} cannot locate clients", path.display()))
            .because(error)
            .next("use the .mmdb file of a GeoLite2, GeoIP2 or DB-IP country or city database")
    })?;
    let mut layer = tempfile::tempfile().map_err(|error| {
        Failure::new(Code::DiskFailed, "a temporary file cannot be created").because(error)
    })?;
    let mut writer = Writer::layer(&mut layer, GeoDatabase::LAYER_OWNER, &Limits::default())?;
    let table = &compiled.table[..];
    writer.file(GeoDatabase::LAYER_FILE, false, table.len() as u64, table)?;
    let (digest, size) = writer.finish()?;
    let database = GeoDatabase {
        digest,
        name: compiled.name,
        built_ms: compiled.built_ms,
        networks: compiled.networks,
        has_coordinates: compiled.has_coordinates,
    };
    Ok((database, layer, size))
}

fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let source: Box<dyn Read> = match path.to_str() {
        Some("-") => Box::new(io::stdin()),
        _ => Box::new(File::open(path)?),
    };
    let mut bytes = Vec::new();
    if source.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)? as u64 > MAX_FILE_BYTES {
        return Err(io::Error::other("it is larger than 2 GiB"));
    }
    Ok(bytes)
}

fn describe(database: &GeoDatabase) -> String {
    let built = i64::try_from(database.built_ms).ok();
    let built = built.and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    let built = built.map_or("an unknown date".to_owned(), |it| it.strftime("%F").to_string());
    let detail = if database.has_coordinates { "with" } else { "without" };
    let (name, networks) = (clean(&database.name), database.networks);
    format!("{name} of {built}, {networks} networks {detail} coordinates")
}

fn table(geo: &GeoRouting) -> Table {
    let codes = |codes: &BTreeSet<String>| -> Cell {
        let codes: Vec<&str> = codes.iter().map(String::as_str).collect();
        if codes.is_empty() { "-".into() } else { codes.join(",").into() }
    };
    let mut table = Table::new(&["DC", "COORDINATES", "CONTINENTS", "COUNTRIES"]);
    for (dc, location) in &geo.locations {
        let coordinates = location.coordinates.map_or("-".to_owned(), |it| it.to_string());
        let (continents, countries) = (codes(&location.continents), codes(&location.countries));
        table.row(vec![dc.as_str().into(), coordinates.into(), continents, countries]);
    }
    table
}

fn warn(screen: &Screen, geo: &GeoRouting) {
    for warning in warnings(geo) {
        screen.note(&format!("warning: {}", clean(&warning)));
    }
}

fn warnings(geo: &GeoRouting) -> Vec<String> {
    let database = match (&geo.database, geo.locations.is_empty()) {
        (None, true) => return Vec::new(),
        (None, false) => return vec!["clients are not located until `ctl dc geo FILE`".to_owned()],
        (Some(_), true) => {
            return vec![
                "no data center has a location yet; see `ctl dc locate --help`".to_owned(),
            ];
        }
        (Some(database), false) => database,
    };
    let unassigned = geo.locations.iter().filter(|(_, location)| {
        !database.has_coordinates && location.countries.is_empty() && location.continents.is_empty()
    });
    let advice = "give it --country or --continent, or use a city database";
    let warning =
        |(dc, _)| format!("no client prefers {dc}: the database has no coordinates; {advice}");
    unassigned.map(warning).collect()
}

/// Reads the file of `ctl dc near`.
pub fn read_networks(path: &Path) -> Result<Vec<Prefix>, Failure> {
    let failure = |what| Failure::new(Code::Usage, format!("{} {what}", path.display()));
    let networks = rung_geo::read_networks(&read_text(path)?).map_err(|error| {
        failure("is not a valid list of networks")
            .because(error)
            .next("correct that line, or comment it out with #")
    })?;
    // A failed download must not clear the list.
    if networks.is_empty() {
        return Err(failure("has no networks").next("to remove all networks, pass --none"));
    }
    Ok(networks)
}

#[cfg(test)]
mod tests {
    use std::io::Seek;

    use rung_api::DcLocation;
    use rung_bundle::archive::{Item, visit};
    use rung_test_support::mmdb::{self, Value};

    use super::*;

    #[test]
    fn a_list_reads_the_same_in_every_encoding_and_must_not_be_empty() {
        let folder = tempfile::tempdir().unwrap();
        let read = |bytes: &[u8]| {
            let path = folder.path().join("list.csv");
            std::fs::write(&path, bytes).unwrap();
            read_networks(&path)
        };
        let text = "\u{feff}network,site\r\n192.0.2.0/24,Köln\r\n";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf16] {
            assert_eq!(read(bytes).unwrap(), ["192.0.2.0/24".parse().unwrap()]);
        }
        assert!(read(b"Not Found\n").unwrap_err().next.contains("--none"));
        assert!(read(b"10.0.0.0/8\n10.0.0/8").unwrap_err().why.starts_with("line 2: "));
    }

    #[test]
    fn a_database_becomes_a_layer_that_nodes_accept() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let networks = [("192.0.2.0/24", Value::country("EU", "DE"))];
        std::fs::write(&file, mmdb::build("Test", &networks)).unwrap();
        let (database, mut layer, _) = compile(file.path()).unwrap();
        assert_eq!(describe(&database), "Test of 2026-01-01, 1 networks without coordinates");
        let (mut bytes, limits) = (Vec::new(), Limits::default());
        layer.rewind().unwrap();
        layer.read_to_end(&mut bytes).unwrap();
        let owner = rung_bundle::layer::owner(&bytes[..], &limits).unwrap();
        assert_eq!(owner, GeoDatabase::LAYER_OWNER);
        let mut tables = 0;
        let mut load = |item: Item<'_>| {
            if let Item::File { path: GeoDatabase::LAYER_FILE, content, .. } = item {
                rung_geo::GeoMap::load(content, &Default::default()).unwrap();
                tables += 1;
            }
            Ok(())
        };
        visit(&bytes[..], &limits, &mut load).unwrap();
        assert_eq!(tables, 1);
    }

    #[test]
    fn coordinates_alone_are_reported_as_useless_with_a_country_database() {
        let location = DcLocation { coordinates: "1,2".parse().ok(), ..DcLocation::default() };
        let geo = |has_coordinates| GeoRouting {
            database: Some(GeoDatabase {
                digest: rung_proto::Digest([0; 32]),
                name: "Test".to_owned(),
                built_ms: 0,
                networks: 1,
                has_coordinates,
            }),
            locations: [("east".to_owned(), location.clone())].into(),
        };
        assert!(warnings(&geo(true)).is_empty());
        assert!(warnings(&geo(false))[0].starts_with("no client prefers east"));
    }
}
