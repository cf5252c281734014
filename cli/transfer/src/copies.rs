//! The copies of a site. They belong to the centre, so the site can neither save nor restore them.

use duet_client::{Client, ClientError};
use duet_command::output::say;
use duet_proto::NamespaceName;
use duet_report::text::some_of;
use duet_routing::Routed;

/// Returns the copies, if the cluster is a site, and says that they are left out.
pub(crate) async fn left_out(client: &Client) -> Result<Vec<NamespaceName>, ClientError> {
    let [node] = &client.topology().await?.nodes[..] else { return Ok(Vec::new()) };
    let copies = client.routing().report(node.id).await?.uplink.unwrap_or_default().copies;
    let names = Vec::from_iter(copies.into_iter().map(|copy| copy.namespace));
    if !names.is_empty() {
        let some = some_of(&Vec::from_iter(&names));
        say(format!("the copies of this site are left out ({some}); save them at its centre, or use duet export"));
    }
    Ok(names)
}
