//! `ctl backup setup`.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rung_api::endpoints::{ClaimBackupTarget, GetBackupStatus};
use rung_api::{BackupChange, BackupSetup, BackupTarget, Change};
use rung_backup_setup::{Credentials, RecoveryKey, parse_credentials, parse_target};
use rung_proto::{Code, Failure};
use rung_system::durable;

use super::millis;
use crate::args::SetupArguments;
use crate::client::Client;
use crate::deadline::Deadline;
use crate::files::read_text;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};

const DEFAULT_KEEP_MS: u64 = 7 * 86_400_000;

pub async fn run(screen: &Screen, client: &Client, args: SetupArguments) -> Result<Exit, Trouble> {
    let target = parse_target(&args.target, args.endpoint.as_deref(), args.region.as_deref())
        .map_err(Failure::from)?;
    let credentials = credentials(&target, args.credentials_file.as_deref())?;
    let existing = args.key.as_deref().or(args.key_out.as_deref().filter(|path| path.exists()));
    let key = existing.map_or_else(|| Ok(RecoveryKey::generate()), read_key)?;
    let current = client.fetch(GetBackupStatus).await?;
    let current_ms = current.target.map_or(DEFAULT_KEEP_MS, |_| current.keep_ms);
    let setup = BackupSetup {
        target,
        secrets: credentials.with_key(&key),
        keep_ms: args.keep.map_or(current_ms, millis),
    };
    let change = Change::Backup { change: BackupChange::Setup(setup.clone()) };
    if args.options.dry_run {
        return mutation::run(screen, client, change, &args.options).await;
    }
    // A refusal by the cluster must come before a key is written or the target is touched.
    let mut plan = mutation::request(change.clone());
    plan.dry_run = true;
    mutation::send(screen, client, &plan, Deadline::start(args.options.patience)).await?;
    if let (None, Some(path)) = (existing, &args.key_out) {
        write_key(path, &key).map_err(|error| {
            Failure::new(Code::Usage, format!("{} cannot be written", path.display()))
                .because(error)
        })?;
        screen.note(&format!(
            "wrote the recovery key to {}; store it away from the cluster, a restore needs it",
            path.display()
        ));
    }
    // Without --keep, the node refuses a target whose earlier backups a default could delete.
    let claim = BackupSetup { keep_ms: args.keep.map_or(0, millis), ..setup };
    let claimed = client.call(ClaimBackupTarget, &claim).await?;
    if claimed.deletes_denied {
        screen.note(
            "warning: these credentials cannot delete, so expired backups stay in the target",
        );
    }
    if claim.secrets.session_token.is_some() {
        screen
            .note("warning: these credentials are temporary; repeat the setup before they expire");
    }
    let exit = mutation::run(screen, client, change, &args.options).await?;
    screen.note("the first upload has begun; `ctl backup now` waits for it");
    Ok(exit)
}

fn credentials(target: &BackupTarget, file: Option<&Path>) -> Result<Credentials, Failure> {
    match (target.url.starts_with("s3://"), file) {
        (true, Some(file)) => Ok(parse_credentials(read_text(file)?.as_bytes())?),
        (true, None) => Err(Failure::new(Code::Usage, "an S3 target needs credentials")
            .next("add --credentials-file FILE")),
        (false, Some(_)) => Err(Failure::new(Code::Usage, "a directory needs no credentials")
            .next("remove --credentials-file, or write the target as s3://BUCKET/PREFIX")),
        (false, None) => Ok(Default::default()),
    }
}

fn read_key(path: &Path) -> Result<RecoveryKey, Failure> {
    RecoveryKey::parse(read_text(path)?.as_bytes()).map_err(|error| {
        Failure::new(Code::Usage, format!("{} does not contain a recovery key", path.display()))
            .because(error)
            .next("specify an existing key file with --key, or a new file with --key-out")
    })
}

/// The key is on disk before anything is encrypted with it.
fn write_key(path: &Path, key: &RecoveryKey) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(key.to_file_text().as_bytes())?;
    file.sync_all()?;
    durable::sync_parent(path)
}
