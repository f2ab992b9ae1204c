//! The programs that the exec helper runs itself once it has given up the node's privileges.

use std::io::{self, BufWriter};
use std::path::Path;
use std::process::Stdio;

use rung_bundle::layer::{self, Part};
use rung_bundle::{Build, Limits, build};
use rung_isolation::ExecSpec;
use rung_isolation::program::{Program, exec, fail};
use rung_proto::Failure;
use serde::{Deserialize, Serialize};

use crate::check::Check;

#[derive(Serialize, Deserialize, Debug)]
pub(crate) enum Builtin {
    Build(Build),
    /// Writes a layer of the built folder to standard output. As the app's user it cannot be led
    /// to read a file that the app could not read.
    Pack {
        app: String,
        part: Part,
    },
    /// The server for `[web] document_root`.
    Php(String),
    Check(Box<Check>),
}

impl From<Builtin> for Program {
    fn from(builtin: Builtin) -> Self {
        // The helper reports an empty input.
        Self::Builtin(serde_json::to_string(&builtin).unwrap_or_default())
    }
}

/// Becomes the process that standard input describes; see [`rung_isolation::exec_app`].
pub fn exec_app() -> ! {
    rung_isolation::exec_app(|input, spec| {
        serde_json::from_str(input).map_or_else(|error| fail(&error), |it| run(&it, spec))
    })
}

fn run(builtin: &Builtin, spec: &ExecSpec) -> i32 {
    let folder = Path::new(".");
    match builtin {
        Builtin::Build(settings) => match build::plan(folder, settings) {
            Ok(plan) => exec(spec, &["/bin/sh", "-c", &plan.script()], Stdio::null()),
            Err(error) => fail(&Failure::from(error)),
        },
        Builtin::Pack { app, part } => {
            let out = BufWriter::new(io::stdout().lock());
            let packed = layer::pack(folder, app, *part, out, &Limits::default());
            packed.map_or_else(|error| fail(&error), |_| 0)
        }
        Builtin::Check(check) => check.run(&spec.env).unwrap_or_else(|error| fail(&error)),
        Builtin::Php(document_root) => {
            let shared = spec.mounts.iter().flat_map(|mounts| &mounts.dirs);
            let shared: Vec<_> = shared.map(|dir| spec.dir.join(dir)).collect();
            let served = crate::php::serve(document_root, &shared, &spec.env);
            served.map_or_else(|error| fail(&error), |()| 0)
        }
    }
}
