//! `duet conflicts`: lists the writes that have lost, and puts them back.

use duet_client::{Client, ClientError, Conflict, ConflictId, ConflictWrite, Error, Expect, Namespace, limits};
use duet_command::{
    entries::Row,
    failure::Failure,
    output::{Printer, count, counted, say},
    signals::Stop,
};
use duet_report::{
    conflict::{content, describe},
    text::{Text, escape},
};
use serde_json::{Value, json};

use crate::args::Conflicts;

/// Runs the command.
pub(super) async fn run(client: &Client, args: &Conflicts, printer: Printer) -> Result<(), Failure> {
    let name = &args.namespace;
    let namespace = client.namespace(args.namespace.as_str())?;
    let mut conflicts = namespace.conflicts(args.range.resolve()?);
    if args.follow {
        return follow(&namespace, conflicts.follow(), printer).await;
    }
    let mut listed = Vec::new();
    while let Some(conflict) = conflicts.next().await {
        listed.push(conflict?);
    }
    let is_full = conflicts.is_full();
    let find = |id: ConflictId| {
        let found = listed.iter().find(|conflict| conflict.id == id);
        found.ok_or_else(|| Failure::not_found(format!("namespace {name} lists no conflict {id}")))
    };
    if let Some(id) = args.put_back {
        let expect = args.expect.map(Expect::Stamp).or(args.absent.then_some(Expect::Absent));
        return put_back(&namespace, find(id)?, expect, printer).await;
    }
    if args.dismiss_all && !listed.is_empty() {
        let loss = format!(
            "the losing writes of {} cannot be put back afterwards",
            counted(listed.len() as u64, "conflict")
        );
        duet_command::prompt::accept(&[loss], args.yes, "Dismiss all?")?;
    }
    if args.dismiss_all || args.dismiss.is_some() {
        let chosen = args.dismiss.map(find).transpose()?.map_or(&listed[..], std::slice::from_ref);
        for conflict in chosen {
            namespace.dismiss(conflict).await?;
        }
        return printer.answer(&json!({ "dismissed": chosen.len() }), || {
            format!("dismissed {}", counted(chosen.len() as u64, "conflict"))
        });
    }
    let documents = Vec::from_iter(listed.iter().map(|conflict| document(&namespace, conflict)));
    printer.answer(&json!({ "conflicts": documents, "full": is_full }), || {
        listed.iter().map(|conflict| describe(&namespace, conflict)).collect()
    })?;
    match listed.len() as u64 {
        _ if printer.json() => {}
        0 => say("no conflicts are listed"),
        number => say(format!(
            "{}; to write a loser again, repeat this command with --put-back ID",
            counted(number, "conflict")
        )),
    }
    if is_full && !printer.json() {
        let most = count(limits::CONFLICTS as u64);
        say(format!(
            "the list is full: a namespace keeps up to {most} conflicts, so older ones may have been dropped"
        ));
    }
    Ok(())
}

async fn follow(
    namespace: &Namespace,
    mut conflicts: duet_client::Conflicts,
    printer: Printer,
) -> Result<(), Failure> {
    let mut stop = Stop::new()?;
    loop {
        let conflict = tokio::select! {
            () = stop.asked() => return Ok(()),
            Some(conflict) = conflicts.next() => conflict?,
        };
        let text = if printer.json() {
            format!("{}\n", document(namespace, &conflict))
        } else {
            describe(namespace, &conflict)
        };
        if !printer.more(text.as_bytes())? {
            return Ok(());
        }
    }
}

async fn put_back(
    namespace: &Namespace,
    conflict: &Conflict,
    expect: Option<Expect>,
    printer: Printer,
) -> Result<(), Failure> {
    let key = escape(&conflict.key);
    match namespace.put_back(conflict, expect).await {
        Ok(stamp) => printer.answer(&Row::new(conflict.key.clone(), None, Some(stamp)), || {
            format!("{key} is {} again", content(&conflict.loser))
        }),
        Err(error @ ClientError::Cluster(Error::CompareFailed { found })) => {
            let flag = found.map_or("--absent".into(), |version| format!("--expect {version}"));
            let message =
                format!("{key} has changed since, so nothing was written; to replace that change too, add {flag}");
            Err(Failure { message, ..error.into() })
        }
        Err(error) => Err(error.into()),
    }
}

fn document(namespace: &Namespace, conflict: &Conflict) -> Value {
    let side = |write: &ConflictWrite| {
        let (kind, name) = write.element.clone().unzip();
        json!({
            "value": write.value.clone().map(Text),
            "truncated": write.truncated,
            "type": kind,
            "element": name.map(Text),
            "version": write.stamp.to_string(),
            "node": write.node(),
            "written_ms": namespace.written_ms(write.stamp),
            "expires_ms": write.deadline_ms,
        })
    };
    json!({
        "id": conflict.id.to_string(),
        "key": Text(conflict.key.clone()),
        "cause": conflict.cause,
        "found_ms": conflict.found_ms,
        "loser": side(&conflict.loser),
        "winner": side(&conflict.winner),
    })
}
