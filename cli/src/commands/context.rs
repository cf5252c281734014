//! `duet context`: saves and chooses the options for a connection.

use std::path::{PathBuf, absolute};

use duet_command::{
    args::Globals,
    connection::builder,
    contexts::{Context, Contexts},
    failure::Failure,
    output::{Printer, say, table},
};
use serde_json::json;

use crate::args;

/// Runs the command.
pub(super) fn run(args: args::Context, globals: &Globals, printer: Printer) -> Result<(), Failure> {
    let contexts = Contexts::of_user()?;
    let name = match args {
        args::Context::List => return list(&contexts, printer),
        args::Context::Add { name, replace } => {
            if !replace && contexts.names()?.contains(&name) {
                return Err(Failure::failed(format!(
                    "the context {name} exists already; add --replace to replace it"
                )));
            }
            contexts.save(&name, &described(globals)?)?;
            name
        }
        args::Context::Use { name } => {
            contexts.choose(&name)?;
            if !globals.endpoints.is_empty() || globals.context.is_some() {
                say("warning: the DUET_ variables of this shell override the context; unset them, or use --context");
            }
            name
        }
        args::Context::Delete { name } => contexts.delete(&name).map(|()| name)?,
    };
    printer.answer(&json!({ "context": name }), String::new)
}

/// Returns the context that the options describe, if its certificates can be loaded.
fn described(globals: &Globals) -> Result<Context, Failure> {
    globals.complete_or_advise("A context saves these options, so add them to this command")?;
    drop(builder(globals)?);
    let path = |file: &Option<PathBuf>| absolute(file.clone().unwrap_or_default());
    Ok(Context {
        endpoints: globals.endpoints.clone(),
        cacert: path(&globals.cacert)?,
        cert: path(&globals.cert)?,
        key: path(&globals.private_key)?,
        zone: globals.zone.clone(),
    })
}

fn list(contexts: &Contexts, printer: Printer) -> Result<(), Failure> {
    let current = contexts.current()?;
    let mut documents = Vec::new();
    let mut rows = Vec::new();
    for name in contexts.names()? {
        let Context { endpoints, cacert, cert, key, zone } = contexts.read(&name)?;
        let mark = if current.as_ref() == Some(&name) { " *" } else { "" };
        rows.push(vec![format!("{name}{mark}"), endpoints.join(","), cert.display().to_string()]);
        documents.push(
            json!({ "name": name, "endpoints": endpoints, "cacert": cacert, "cert": cert, "key": key, "zone": zone }),
        );
    }
    printer.answer(&json!({ "current": current, "contexts": documents }), || {
        table(&["CONTEXT", "ENDPOINTS", "CERTIFICATE"], rows)
    })
}
