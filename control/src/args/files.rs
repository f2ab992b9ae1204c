//! `ctl files`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::deletion::Countdown;

#[derive(Subcommand, Debug)]
pub enum FilesCommand {
    /// List the objects in an app's bucket
    #[command(after_help = "Examples:\n  \
        ctl files ls photos\n  \
        ctl files ls photos:media/ --recursive -o json")]
    Ls {
        /// App name, and optionally the start of the keys
        #[arg(value_name = "APP[:PREFIX]")]
        location: String,
        /// List all keys instead of grouping them into folders
        #[arg(short, long)]
        recursive: bool,
    },
    /// Copy objects between buckets, local files and outside S3 services
    #[command(
        after_help = "A location is APP:KEY, s3://BUCKET/KEY, a local path, or - for standard input or\n\
        output. Write ./a:b for a local path with a colon. Existing objects and files are\n\
        replaced. Copies between buckets keep content types and metadata.\n\n\
        Examples:\n  \
        ctl files cp logo.png photos:media/\n  \
        ctl files cp photos:notes.txt -\n  \
        ctl files cp --recursive photos:media ./media\n  \
        ctl files cp --recursive --sync ./media photos:media\n  \
        ctl files cp --recursive photos: s3://photos \\\n      \
        --endpoint https://s3.example.com --credentials-file s3.env"
    )]
    Cp(CopyArguments),
    /// Delete an object, or all objects in a folder
    #[command(after_help = "Examples:\n  \
        ctl files rm photos:media/logo.png\n  \
        ctl files rm --recursive photos:tmp --dry-run")]
    Rm {
        /// The object or folder; APP: is the whole bucket
        #[arg(value_name = "APP:KEY")]
        location: String,
        /// Delete everything in the folder KEY/
        #[arg(short, long)]
        recursive: bool,
        /// List the objects without deleting them; exit 3 if there are any
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        countdown: Countdown,
    },
    /// Show the usage, quota and replicas of all buckets, or the size of a prefix
    #[command(after_help = "Examples:\n  ctl files du\n  ctl files du photos:media/")]
    Du {
        /// App name, and optionally the start of the keys [default: all buckets]
        #[arg(value_name = "APP[:PREFIX]")]
        location: Option<String>,
    },
    /// Print the S3 settings of an app's bucket as NAME=value lines, including the secret key
    #[command(
        after_help = "Examples:\n  ctl files env photos\n  env $(ctl files env photos) aws s3 ls s3://photos"
    )]
    Env {
        /// App name
        app: String,
        /// Print the URL of [files] domain instead of this node's loopback address
        #[arg(long)]
        public: bool,
    },
}

#[derive(Args, Debug)]
pub struct CopyArguments {
    /// The object, file or folder to copy
    pub source: String,
    /// The new name, or a folder if it ends with /
    pub destination: String,
    /// Copy the contents of the folder SOURCE into the folder DESTINATION
    #[arg(short, long)]
    pub recursive: bool,
    /// Copy only files whose size or modification time differs, and keep that time; deletes nothing
    #[arg(long)]
    pub sync: bool,
    /// Do not read or copy the private ACLs of objects
    #[arg(long)]
    pub no_acl: bool,
    /// List the copies without making them; exit 3 if there are any
    #[arg(long)]
    pub dry_run: bool,
    /// URL of the S3 service of an s3:// location [default: AWS]
    #[arg(long, value_name = "URL")]
    pub endpoint: Option<String>,
    /// Region of an s3:// location [default: us-east-1]
    #[arg(long)]
    pub region: Option<String>,
    /// AWS credentials file, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY as NAME=value lines
    #[arg(long, value_name = "FILE")]
    pub credentials_file: Option<PathBuf>,
}
