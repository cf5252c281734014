//! One cart that both sides of the partition fill. It is a map, so their changes are merged.

use std::collections::BTreeMap;

use bytes::Bytes;
use duet_client::{Element, Map, Namespace};
use duet_command::failure::Failure;
use duet_report::text::escape;

use super::detail;

const KEY: &str = "family-cart";

/// Fills the cart before the partition.
pub(super) async fn begin(carts: &Namespace) -> Result<(), Failure> {
    carts.batch().add_once(Element::field(KEY, "apples"), "first", 2).add_to_field(KEY, "milk", 1).run().await?;
    Ok(())
}

/// Changes the cart on both sides, and shows what each one sees.
pub(super) async fn change(here: &Namespace, there: &Namespace) -> Result<(), Failure> {
    let here = here.map(KEY);
    let there = there.map(KEY);
    detail(&format!("one cart is a map with {}", shown(&here).await?));
    here.add("apples", 3).await?;
    here.add("tea", 1).await?;
    there.add("apples", 1).await?;
    there.remove("milk").await?;
    detail(&format!("nodes 1 and 2 add 3 apples and tea:       {}", shown(&here).await?));
    detail(&format!("node 3 adds 1 apple and removes the milk: {}", shown(&there).await?));
    Ok(())
}

/// Checks that both sides have all changes of both.
pub(super) async fn verify(sides: [&Namespace; 2]) -> Result<(), Failure> {
    let expected = BTreeMap::from(
        [("apples", "6"), ("tea", "1")].map(|(field, number)| (Bytes::from(field), Bytes::from(number))),
    );
    for cart in sides.map(|side| side.map(KEY)) {
        if cart.get_all().await? != expected {
            return Err(Failure::failed(format!("the cart has lost a change: {}", shown(&cart).await?)));
        }
    }
    detail(&format!("the cart has the changes of both sides: {}", shown(&sides[0].map(KEY)).await?));
    Ok(())
}

async fn shown(cart: &Map) -> Result<String, Failure> {
    let fields =
        cart.get_all().await?.into_iter().map(|(field, number)| format!("{} {}", escape(&field), escape(&number)));
    Ok(fields.collect::<Vec<_>>().join(", "))
}
