//! Plans for geo-DNS: the database, and the locations of data centers.

use std::collections::BTreeSet;

use rung_api::{DcLocation, GeoDatabase};
use rung_proto::{Code, Failure};

use super::Planned;
use super::data_centers::nodes_in;
use crate::state::State;
use crate::state::command::{Command, GeoCommand};
use crate::state::operation::NewOperation;

const MAX_AREAS: usize = 1000;
const MAX_NAME_BYTES: usize = 256;
const CONTINENTS: [&str; 7] = ["AF", "AN", "AS", "EU", "NA", "OC", "SA"];
/// ISO 3166-1 alpha-2, and `XK`, which geolocation databases use for Kosovo.
const COUNTRIES: &str = "\
    AD AE AF AG AI AL AM AO AQ AR AS AT AU AW AX AZ BA BB BD BE BF BG BH BI BJ BL BM BN BO BQ BR \
    BS BT BV BW BY BZ CA CC CD CF CG CH CI CK CL CM CN CO CR CU CV CW CX CY CZ DE DJ DK DM DO DZ \
    EC EE EG EH ER ES ET FI FJ FK FM FO FR GA GB GD GE GF GG GH GI GL GM GN GP GQ GR GS GT GU GW \
    GY HK HM HN HR HT HU ID IE IL IM IN IO IQ IR IS IT JE JM JO JP KE KG KH KI KM KN KP KR KW KY \
    KZ LA LB LC LI LK LR LS LT LU LV LY MA MC MD ME MF MG MH MK ML MM MN MO MP MQ MR MS MT MU MV \
    MW MX MY MZ NA NC NE NF NG NI NL NO NP NR NU NZ OM PA PE PF PG PH PK PL PM PN PR PS PT PW PY \
    QA RE RO RS RU RW SA SB SC SD SE SG SH SI SJ SK SL SM SN SO SR SS ST SV SX SY SZ TC TD TF TG \
    TH TJ TK TL TM TN TO TR TT TV TW TZ UA UG UM US UY UZ VA VC VE VG VI VN VU WF WS XK YE YT ZA \
    ZM ZW";

fn operation(kind: &str, summary: String, result: String, command: GeoCommand) -> Planned {
    Some(NewOperation {
        kind: kind.to_owned(),
        summary,
        result,
        subjects: vec!["traffic".to_owned()],
        initial: vec![Command::Geo(command)],
        steps: Vec::new(),
        compensation: Vec::new(),
    })
}

pub(super) fn set_database(
    database: Option<&GeoDatabase>,
    state: &State,
) -> Result<Planned, Failure> {
    if database.is_some_and(|database| database.name.len() > MAX_NAME_BYTES) {
        return Err(Failure::new(Code::Usage, "the name of the geolocation database is too long"));
    }
    if database == state.geo.database.as_ref() {
        return Ok(None);
    }
    let summary = match database {
        Some(database) => format!("locate clients with {}", database.name),
        None => "remove the geolocation database".to_owned(),
    };
    let result = match database {
        Some(database) => format!("the geolocation database is {}", database.name),
        None => "the geolocation database was removed".to_owned(),
    };
    Ok(operation(
        "dc-geo",
        summary,
        result,
        GeoCommand::SetDatabase { database: database.cloned() },
    ))
}

pub(super) fn locate(dc: &str, location: &DcLocation, state: &State) -> Result<Planned, Failure> {
    let current = state.geo.locations.get(dc);
    // The location of a data center that has lost its last node can still be removed.
    if current.is_none() || !location.is_empty() {
        nodes_in(dc, state)?;
    }
    check_codes(location)?;
    for (other, theirs) in state.geo.locations.iter().filter(|(name, _)| *name != dc) {
        refuse_shared("country", &location.countries, &theirs.countries, other)?;
        refuse_shared("continent", &location.continents, &theirs.continents, other)?;
    }
    if current.map_or(location.is_empty(), |current| current == location) {
        return Ok(None);
    }
    let (verb, past) = if location.is_empty() { ("remove", "removed") } else { ("set", "set") };
    let result = format!("the location of {dc} was {past}");
    let command = GeoCommand::Locate { dc: dc.to_owned(), location: location.clone() };
    Ok(operation("dc-locate", format!("{verb} the location of {dc}"), result, command))
}

fn check_codes(location: &DcLocation) -> Result<(), Failure> {
    if location.countries.len() > MAX_AREAS {
        let what = format!("a data center can have {MAX_AREAS} countries and subdivisions");
        return Err(Failure::new(Code::Usage, what));
    }
    if let Some(code) = location.countries.iter().find(|code| !is_country(code)) {
        let next = match code.as_str() {
            "UK" => "the code of the United Kingdom is GB",
            "EU" => "for Europe, use --continent EU",
            _ => "use ISO 3166 codes, such as DE for a country or US-CA for a subdivision",
        };
        return Err(Failure::new(Code::Usage, format!("{code:?} is not a country code")).next(next));
    }
    match location.continents.iter().find(|code| !CONTINENTS.contains(&code.as_str())) {
        Some(code) => Err(Failure::new(Code::Usage, format!("{code:?} is not a continent code"))
            .next(format!("use one of {}", CONTINENTS.join(", ")))),
        None => Ok(()),
    }
}

fn is_country(code: &str) -> bool {
    let (country, subdivision) = code.split_once('-').unwrap_or((code, "A"));
    COUNTRIES.split(' ').any(|known| known == country)
        && (1..=3).contains(&subdivision.len())
        && subdivision.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit())
}

fn refuse_shared(
    kind: &str,
    ours: &BTreeSet<String>,
    theirs: &BTreeSet<String>,
    other: &str,
) -> Result<(), Failure> {
    let Some(code) = ours.intersection(theirs).next() else { return Ok(()) };
    Err(Failure::new(Code::Precondition, format!("{other} already serves the {kind} {code}"))
        .next(format!("run `ctl dc locate {other}` without it first")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{Applies, cluster};

    #[test]
    fn a_location_needs_known_codes_that_no_other_data_center_has() {
        let mut machine = cluster(&["east", "west"]);
        let mut set = |dc: &str, countries: &str, continents: &str| {
            let codes = |text: &str| text.split_whitespace().map(str::to_owned).collect();
            let (countries, continents) = (codes(countries), codes(continents));
            let location = DcLocation { coordinates: None, countries, continents };
            let planned = locate(dc, &location, &machine.state).map_err(|it| it.code)?;
            Ok(planned.map(|new| machine.done(Command::All(new.initial))).is_some())
        };
        assert_eq!(set("east", "US NA ZW", "EU"), Ok(true));
        assert_eq!(set("east", "US NA ZW", "EU"), Ok(false));
        assert_eq!(set("west", "US-CA", "NA"), Ok(true));
        assert_eq!(set("west", "US", ""), Err(Code::Precondition));
        assert_eq!(set("west", "", "EU"), Err(Code::Precondition));
        for (countries, continents) in [("UK", ""), ("USA", ""), ("US-", ""), ("", "DE")] {
            assert_eq!(set("west", countries, continents), Err(Code::Usage));
        }
        assert_eq!(set("south", "DE", ""), Err(Code::NotFound));
        assert_eq!(set("east", "", ""), Ok(true));
        assert_eq!(Vec::from_iter(machine.state.geo.locations.keys()), ["west"]);
    }
}
