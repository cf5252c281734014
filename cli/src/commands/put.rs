//! `duet put`: writes a value.

use duet_client::{Client, Submitted};
use duet_command::{entries::Row, failure::Failure, output::Printer, prompt::value};

use super::deferred::print_ticket;
use crate::args::Put;

/// Runs the command.
pub(super) async fn run(client: &Client, args: &Put, printer: Printer) -> Result<(), Failure> {
    let namespace = args.writing.open(client, &args.namespace)?;
    let key = args.escapes.bytes(&args.key)?;
    let value = value(&args.value, args.escapes).await?;
    let batch = match args.ttl {
        ttl if args.counter => {
            let number = str::from_utf8(value.trim_ascii()).ok().and_then(|text| text.parse().ok());
            let number = number.ok_or_else(|| Failure::usage("a counter must be a whole number of up to 64 bits"))?;
            let mut batch = namespace.batch().set_counter(key.clone(), number);
            if let Some(ttl) = ttl {
                batch = batch.expire(key.clone(), ttl);
            }
            batch
        }
        Some(ttl) => namespace.batch().put_for(key.clone(), value, ttl),
        None if args.deferring.defer => namespace.batch().put(key.clone(), value),
        None => {
            let stamp = namespace.put(key.clone(), value).await?;
            return printer.answer(&Row::new(key, None, Some(stamp)), String::new);
        }
    };
    match args.deferring.submit(batch).await? {
        Submitted::Committed(done) => printer.answer(&Row::new(key, None, Some(done.stamp)), String::new),
        Submitted::Deferred(ticket) => print_ticket(ticket, printer),
    }
}
