//! Keys, credentials and targets as people write them.

use rung_repository::{RecoveryKey, parse_credentials, parse_target};

/// A text as different editors save it.
fn saved(text: &str) -> [Vec<u8>; 5] {
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    [
        text.into(),
        format!("\n{}", text.replace('\n', " \t\n\n")).into(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        windows.into(),
    ]
}

#[test]
fn key_files_are_read_and_errors_do_not_quote_them() {
    let key = RecoveryKey::generate();
    let (secret, other) = (key.expose(), RecoveryKey::generate().expose());
    for text in [
        key.to_file_text(),
        secret.to_lowercase(),
        format!("# old: {other}\nexport KEY=\"{secret}\"\n"),
    ] {
        for file in saved(&text) {
            assert_eq!(RecoveryKey::parse(&file).unwrap().expose(), secret);
        }
    }
    for (text, why) in [
        (String::new(), "no line"),
        (key.recipient(), "no line"),
        (secret[..secret.len() - 1].to_owned(), "mistyped"),
        (format!("{secret}\n{other}"), "more than one"),
    ] {
        let error = RecoveryKey::parse(text.as_bytes()).unwrap_err().to_string();
        assert!(error.contains(why) && !error.contains(&secret[20..30]), "{error}");
    }
    assert!(!format!("{key:?}").to_uppercase().contains(&secret[20..30]));
}

#[test]
fn credentials_files_are_read_and_errors_do_not_quote_them() {
    for text in [
        "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=se/cr+et=\nAWS_REGION=rung\n",
        "# keys\nexport AWS_ACCESS_KEY_ID='id'\nexport AWS_SECRET_ACCESS_KEY=\"se/cr+et=\" # new\n",
        "$Env:AWS_ACCESS_KEY_ID=\"id\"\n$Env:AWS_SECRET_ACCESS_KEY=\"se/cr+et=\"",
        "[a]\naws_access_key_id = x\n[default]\naws_access_key_id = id\naws_secret_access_key = se/cr+et=",
        "[remote]\ntype = s3\naccess_key_id = id\nsecret_access_key = se/cr+et=\n",
        "Access key ID,Secret access key\nid,se/cr+et=\n",
        "sep=;\nUser name;Access key ID;Secret access key\nme;\"id\";se/cr+et=\n;;\n",
        "{\"AccessKey\": {\n  \"AccessKeyId\": \"id\",\n  \"SecretAccessKey\": \"se/cr+et=\"\n}}\n",
    ] {
        for file in saved(text) {
            let keys = parse_credentials(&file).unwrap();
            assert_eq!([keys.access_key_id, keys.secret_access_key], ["id", "se/cr+et="], "{text}");
        }
    }
    for (text, why) in [
        ("hunter2", "no access key id"),
        ("AWS_ACCESS_KEY_ID=hunter2\nAWS_SECRET_ACCESS_KEY=", "no secret access key"),
        ("AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=“hunter2”", "non-ASCII"),
        ("AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=s\nAWS_SESSION_TOKEN=hunter2 x", "spaces"),
        ("[a]\naws_access_key_id=hunter2\n[b]\naws_access_key_id=b", "several profiles"),
        ("Access key ID,Secret access key\na,hunter2\nb,c", "more than one"),
    ] {
        let error = parse_credentials(text.as_bytes()).map(drop).unwrap_err().to_string();
        assert!(error.contains(why) && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn targets_are_normalized_or_refused() {
    let url = |url, endpoint| parse_target(url, endpoint, None).ok().map(|target| target.url);
    assert_eq!(url("S3://bucket/a/b/", None).unwrap(), "s3://bucket/a/b");
    assert_eq!(url("s3://bucket/", Some("http://127.0.0.1:9000/")).unwrap(), "s3://bucket");
    let here = std::env::current_dir().unwrap();
    assert_eq!(url("./backups/", None).unwrap(), format!("{}/backups", here.display()));
    for text in ["", "s3://", "s3:/bucket", "s3://bucket/../x", "s3://b//x", "https://host/bucket"]
    {
        assert_eq!(url(text, None), None, "{text}");
    }
    assert_eq!(url("/mnt/backups", Some("http://127.0.0.1")), None);
    assert_eq!(url("s3://bucket", Some("host.example")), None);
}
