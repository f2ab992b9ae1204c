//! The address options: `--bind`, `--advertise`, `--public`, `--public-bind` and `--floating`.

use std::net::{IpAddr, Ipv4Addr};

use rung_host::machine::settings::Settings;
use rung_proto::{Code, Failure};
use serde::Deserialize;

const MAX_FLOATING: usize = 16;

#[derive(clap::Args, Clone, Debug)]
pub struct AddressOptions {
    /// Private address for the mesh and the admin port [default: 127.0.0.1]
    #[arg(long, value_name = "IP")]
    pub bind: Option<IpAddr>,
    /// Address at which other nodes reach --bind, if NAT lies between them, or `none` [default:
    /// none]
    #[arg(long, value_name = "IP")]
    pub advertise: Option<String>,
    /// Public address for HTTP, HTTPS and DNS. Repeat it for IPv4 and IPv6. Behind 1:1 NAT, the
    /// machine need not hold it [default: --bind]
    #[arg(long, value_name = "IP")]
    pub public: Vec<IpAddr>,
    /// Local address that receives the traffic for --public, one per IP version, or `auto`: the
    /// public address if the machine holds it, otherwise the address of its default route
    /// [default: auto]
    #[arg(long, value_name = "IP")]
    pub public_bind: Vec<String>,
    /// Further addresses for HTTP and HTTPS that a program such as keepalived moves between the
    /// nodes, or `none`. The machine need not hold them [default: none]
    #[arg(long, value_name = "IP,...", value_delimiter = ',')]
    pub floating: Vec<String>,
}

/// A value of the settings file that is a string or a list of strings.
#[derive(Deserialize, Clone, Debug)]
#[serde(untagged, expecting = "an IP address, or a list of IP addresses")]
pub enum OneOrMany<T> {
    One(T),
    Many(Vec<T>),
}

impl<T> OneOrMany<T> {
    pub fn into_vec(value: Option<Self>) -> Vec<T> {
        match value {
            None => Vec::new(),
            Some(Self::One(one)) => vec![one],
            Some(Self::Many(many)) => many,
        }
    }
}

/// The address fields of [`Settings`].
pub struct AddressSettings {
    pub bind: IpAddr,
    pub advertise: Option<IpAddr>,
    pub public: IpAddr,
    pub second_public: Option<IpAddr>,
    pub public_bind: Vec<IpAddr>,
    pub floating: Vec<IpAddr>,
}

impl AddressOptions {
    /// These options, with those of `file` in place of any that are absent.
    pub fn or(self, file: Self) -> Self {
        Self {
            bind: self.bind.or(file.bind),
            advertise: self.advertise.or(file.advertise),
            public: if self.public.is_empty() { file.public } else { self.public },
            public_bind: match self.public_bind.is_empty() {
                true => file.public_bind,
                false => self.public_bind,
            },
            floating: if self.floating.is_empty() { file.floating } else { self.floating },
        }
    }

    /// Completes the options with the stored settings and the defaults.
    ///
    /// # Errors
    /// When an address is invalid, or the addresses do not fit together.
    pub fn settings(&self, stored: Option<&Settings>) -> Result<AddressSettings, Failure> {
        let bind = self.bind.or(stored.map(|it| it.bind)).unwrap_or(Ipv4Addr::LOCALHOST.into());
        // A stored address that equals the private one moves with it.
        let moved = |ip: IpAddr| if stored.is_some_and(|it| it.bind == ip) { bind } else { ip };
        let all_public: Vec<IpAddr> = match self.public.is_empty() {
            true => stored.into_iter().flat_map(Settings::advertised).map(moved).collect(),
            false => self.public.iter().map(IpAddr::to_canonical).collect(),
        };
        check_one_per_version("--public", &all_public)?;
        let public = all_public.first().copied().unwrap_or(bind);
        let second_public = all_public.get(1).copied();
        if second_public.is_some() {
            all_public.iter().try_for_each(|ip| check_specific("--public", *ip))?;
        }
        let has_public = |ip: &IpAddr| second_public.is_some() || ip.is_ipv4() == public.is_ipv4();
        let public_bind: Vec<IpAddr> = match self.public_bind.as_slice() {
            [] => {
                let kept = stored.into_iter().flat_map(|it| it.public_bind.iter().copied());
                kept.map(moved).filter(has_public).collect()
            }
            [auto] if auto == "auto" => Vec::new(),
            given => {
                let parse = |text: &String| parse_address("--public-bind", text, "auto");
                given.iter().map(parse).collect::<Result<_, _>>()?
            }
        };
        check_one_per_version("--public-bind", &public_bind)?;
        if let Some(ip) = public_bind.iter().find(|ip| !has_public(ip)) {
            let what = format!("--public-bind {ip} has no public address of its IP version");
            return Err(Failure::new(Code::Config, what).next("add one with --public"));
        }
        let advertise = self.advertise(bind, stored)?;
        let floating = self.floating(stored)?;
        if let Some(ip) = floating.iter().find(|ip| **ip == bind || all_public.contains(ip)) {
            return Err(Failure::new(Code::Config, format!("--floating cannot be {ip}"))
                .because("it is also this node's --bind or --public")
                .next("give those options addresses that stay on this machine"));
        }
        Ok(AddressSettings { bind, advertise, public, second_public, public_bind, floating })
    }

    fn floating(&self, stored: Option<&Settings>) -> Result<Vec<IpAddr>, Failure> {
        match self.floating.as_slice() {
            [] => Ok(stored.map(|it| it.floating.clone()).unwrap_or_default()),
            [none] if none == "none" => Ok(Vec::new()),
            given if given.len() > MAX_FLOATING => {
                Err(Failure::new(Code::Config, "--floating has too many addresses")
                    .next(format!("specify at most {MAX_FLOATING}")))
            }
            given => {
                given.iter().map(|it| parse_address("--floating", it.trim(), "none")).collect()
            }
        }
    }

    fn advertise(
        &self,
        bind: IpAddr,
        stored: Option<&Settings>,
    ) -> Result<Option<IpAddr>, Failure> {
        let advertise = match self.advertise.as_deref() {
            None => stored.and_then(|it| it.advertise),
            Some("none") => None,
            Some(given) => Some(parse_address("--advertise", given, "none")?),
        };
        match advertise {
            Some(ip) if ip.is_ipv4() != bind.is_ipv4() => {
                let what = format!("--advertise {ip} and --bind {bind} differ in their IP version");
                Err(Failure::new(Code::Config, what).next("change one, or use --advertise none"))
            }
            _ => Ok(advertise),
        }
    }
}

fn parse_address(option: &str, text: &str, keyword: &str) -> Result<IpAddr, Failure> {
    let ip: IpAddr = text.parse().map_err(|_| {
        Failure::new(Code::Config, format!("{text:?} is not an IP address"))
            .next(format!("use {option} with an address such as 10.0.0.1, or with {keyword} alone"))
    })?;
    check_specific(option, ip.to_canonical())?;
    Ok(ip.to_canonical())
}

/// A UDP socket on a wildcard address can respond from another address than the client queried.
fn check_specific(option: &str, ip: IpAddr) -> Result<(), Failure> {
    if ip.is_unspecified() || ip.is_multicast() {
        return Err(Failure::new(Code::Config, format!("{option} cannot be {ip}"))
            .because("it is not the address of one machine")
            .next("`ip address` lists the addresses of this machine"));
    }
    Ok(())
}

fn check_one_per_version(option: &str, addresses: &[IpAddr]) -> Result<(), Failure> {
    let ipv4 = addresses.iter().filter(|ip| ip.is_ipv4()).count();
    if ipv4 > 1 || addresses.len() - ipv4 > 1 {
        let list: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
        return Err(Failure::new(Code::Config, format!("{option} has too many addresses"))
            .because(format!("they are {}", list.join(", ")))
            .next(format!("specify {option} at most once for IPv4 and once for IPv6")));
    }
    Ok(())
}
