//! The variables through which an app's processes reach its bucket.

use rung_host::handle::bindings::Process;

/// With `us-east-1`, boto3 would presign URLs with signature version 2.
pub const REGION: &str = "rung";

type Variables = Vec<(&'static str, String)>;

/// `public` returns the URL of a domain.
pub fn of(process: Process<'_>, public: impl Fn(&str) -> String) -> Variables {
    let Some(bucket) = process.bucket else { return Vec::new() };
    let app = process.app.to_owned();
    let (mut variables, mut standard) = (Variables::new(), Variables::new());
    if let Some(external) = &bucket.external {
        variables.push(("FILES_BUCKET", external.bucket.clone().unwrap_or(app)));
        variables.push(("FILES_ENDPOINT", external.endpoint.clone()));
        standard.push(("AWS_ENDPOINT_URL", external.endpoint.clone()));
        standard.extend(external.region.iter().flat_map(|region| regions(region)));
    } else if let Some((password, address)) = process.password.zip(process.address) {
        let local = format!("http://{address}");
        let endpoint = bucket.domain.as_deref().map_or_else(|| local.clone(), public);
        variables.extend([
            ("FILES_BUCKET", app.clone()),
            ("FILES_ENDPOINT", endpoint.clone()),
            ("FILES_LOCAL_ENDPOINT", local),
            ("FILES_ACCESS_KEY_ID", app.clone()),
            ("FILES_SECRET_ACCESS_KEY", password.to_owned()),
        ]);
        // An app with a key of its own uses AWS itself, for example to send mail.
        if !process.sets("AWS_ACCESS_KEY_ID") {
            variables.push(("AWS_ACCESS_KEY_ID", app));
            variables.push(("AWS_SECRET_ACCESS_KEY", password.to_owned()));
            standard.push(("AWS_ENDPOINT_URL", endpoint));
            standard.extend(regions(REGION));
        }
    }
    variables.extend(standard.into_iter().filter(|(name, _)| !process.sets(name)));
    variables
}

/// boto3 reads only the second one.
fn regions(region: &str) -> [(&'static str, String); 2] {
    ["AWS_REGION", "AWS_DEFAULT_REGION"].map(|name| (name, region.to_owned()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rung_proto::InstanceId;

    use super::*;

    fn provided(sections: &str, own: &[&str]) -> BTreeMap<&'static str, String> {
        let text = format!("name='shop'\ndomain='shop.test'\n[web]\ncommand='x'\n{sections}");
        let manifest = rung_bundle::parse_manifest(&text).unwrap();
        let process = Process {
            app: "shop",
            is_attached: false,
            bucket: manifest.bucket.as_ref(),
            instance: InstanceId(1),
            password: Some("secret"),
            login: None,
            address: Some(([127, 0, 0, 1], 9900).into()),
            manifest: Some(&manifest),
            variables: &own.iter().map(|name| ((*name).to_owned(), "own".to_owned())).collect(),
        };
        let public = |domain: &str| format!("https://{domain}");
        of(process, public).into_iter().collect()
    }

    #[test]
    fn the_endpoint_is_loopback_or_the_public_domain() {
        assert_eq!(provided("[files]", &[])["AWS_ENDPOINT_URL"], "http://127.0.0.1:9900");
        let public = provided("[files]\ndomain='f.test'", &[]);
        assert_eq!(public["AWS_ENDPOINT_URL"], "https://f.test");
        assert_eq!(public["FILES_LOCAL_ENDPOINT"], "http://127.0.0.1:9900");
        assert_eq!(public["AWS_SECRET_ACCESS_KEY"], "secret");
        assert!(provided("", &[]).is_empty());
    }

    #[test]
    fn an_app_with_its_own_key_is_not_redirected_from_aws() {
        for variables in [
            provided("[files]", &["AWS_ACCESS_KEY_ID"]),
            provided("[files]\n[env]\nAWS_ACCESS_KEY_ID='own'", &[]),
        ] {
            assert!(variables.keys().all(|name| name.starts_with("FILES_")), "{variables:?}");
            assert_eq!(variables["FILES_SECRET_ACCESS_KEY"], "secret");
        }
        assert!(!provided("[files]", &["AWS_ENDPOINT_URL"]).contains_key("AWS_ENDPOINT_URL"));
    }

    #[test]
    fn an_outside_service_never_gets_the_password_of_the_former_bucket() {
        let section = "[files]\nendpoint='https://s3.test'\nbucket='b'\nregion='r'";
        let variables = provided(section, &["AWS_ACCESS_KEY_ID"]);
        let values = ["FILES_BUCKET", "AWS_ENDPOINT_URL", "AWS_REGION"].map(|it| &*variables[it]);
        assert_eq!(values, ["b", "https://s3.test", "r"]);
        assert!(!variables.values().any(|value| value == "secret"));
    }
}
