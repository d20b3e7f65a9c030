use elastickv_client::{Client, Config, Error};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let client = Client::connect(Config::new(["127.0.0.1:50051"])?).await?;
    client.put("greeting", "hello").await?;

    // Adds one mark to the value, even if other clients do the same or a node fails.
    client
        .transaction(async |txn| {
            let marks = txn.get("visits").await?.map_or_default(|entry| entry.value);
            txn.put("visits", [&marks[..], b"|"].concat());
            Ok(())
        })
        .await
}
