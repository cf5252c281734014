//! A first program.

#![allow(clippy::print_stdout)]

use duet_client::{Client, ClientError};

#[tokio::main]
async fn main() -> Result<(), ClientError> {
    let orders = Client::from_env()?.namespace("orders")?;
    orders.put("order/rust", "one cake").await?;
    if let Some(order) = orders.get("order/rust").await? {
        println!("{}", String::from_utf8_lossy(&order.value));
    }
    Ok(())
}
