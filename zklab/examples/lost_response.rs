//! Example of `zklab::testing`: checks that an order is placed once although the response to its
//! `create` is lost. In your own crate, the body of `main` would be a `#[tokio::test]`.
//!
//!     cargo build && ZKLAB=target/debug/zklab cargo run --example lost_response

use zklab::testing::{Select, TestLab};
use zookeeper_client::{Acls, Client, CreateMode, Error};

/// The code under test. The order's id makes the request safe to retry.
async fn place_order(client: &Client, id: &str) -> Result<(), Error> {
    let options = CreateMode::Persistent.with_acls(Acls::anyone_all());
    loop {
        match client.create(&format!("/order-{id}"), b"", &options).await {
            Ok(_) | Err(Error::NodeExists) => return Ok(()),
            Err(Error::ConnectionLoss) => {}
            Err(error) => return Err(error),
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let lab = TestLab::start(&[])?;
    let client = Client::connect(lab.hosts()).await?;

    let fault = lab.drop_response(Select::requests("create", "/order-*"))?;
    place_order(&client, "17").await?;

    assert_eq!(lab.fired(&fault)?, 1);
    let mut orders = client.list_children("/").await?;
    orders.retain(|name| name.starts_with("order-"));
    assert_eq!(orders, ["order-17"]);
    Ok(lab.finish()?)
}
