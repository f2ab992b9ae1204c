//! Which published ports can be public.

use crate::spec::{Port, Service};
use crate::text::is;

/// The ports and images of databases, brokers and caches, which never get a domain.
const STORE_PORTS: [u16; 8] = [1433, 3306, 5432, 5672, 6379, 9042, 11211, 27017];
const STORE_IMAGES: &str = "(^|/)(postgres|redis|valkey|rabbitmq|memcached|mysql|mariadb|mongo|elasticsearch|opensearch)([:@]|$)";
/// Mail catchers and admin tools, which often have no login.
const TOOL_IMAGES: &str = "(^|/)(mailhog|mailpit|maildev|mailcatcher|mailcrab|smtp4dev|inbucket|papercut(-smtp)?\
    |adminer|phpmyadmin|pgadmin4?|pgweb|pghero|dbgate|cloudbeaver|mongo-express|redis-commander|redisinsight\
    |flower|bull-board|kibana|opensearch-dashboards|kafka-ui|kafdrop|portainer(-[ce]e)?|dozzle)([:@]|$)";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Exposure {
    /// Published on all addresses.
    Public(u16),
    OneAddress,
    Store,
    /// UDP, or a range.
    Unsupported,
}

pub fn exposure(service: &Service, port: &Port) -> Exposure {
    match port.target.parse() {
        _ if !is(r"^(|0\.0\.0\.0|::)$", &port.host_ip) => Exposure::OneAddress,
        _ if is(STORE_IMAGES, service.image.as_deref().unwrap_or_default()) => Exposure::Store,
        Ok(number) if STORE_PORTS.contains(&number) => Exposure::Store,
        Ok(number @ 1..) if is("^(tcp)?$", &port.protocol) => Exposure::Public(number),
        _ => Exposure::Unsupported,
    }
}

/// Whether `ctl init` leaves a service without a domain.
pub fn is_tool(service: &Service) -> bool {
    is(TOOL_IMAGES, service.image.as_deref().unwrap_or_default())
}

/// Whether a port is registered for another protocol than HTTP, or is the debugger of Java or
/// Node.js.
pub fn is_other_protocol(port: u16) -> bool {
    matches!(
        port,
        1..80
            | 110
            | 143
            | 389
            | 443
            | 465
            | 587
            | 636
            | 853
            | 993
            | 995
            | 1025
            | 1883
            | 5005
            | 8443
            | 8883
            | 9229
    )
}
