//! Moves money between ten accounts, and prints their total. Run several at once: `bank ADDRESS TRANSFERS`

use std::error::Error;
use std::hash::{BuildHasher, RandomState};
use std::io::{Write, stdout};

use elastickv_client::{Client, Config, KeyRange, Transaction};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

#[tokio::main]
async fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let address = arguments.next().unwrap_or("127.0.0.1:50051".to_owned());
    let transfers: u32 = arguments.next().map_or(Ok(100), |text| text.parse())?;
    let client = Client::connect(Config::new([address])?).await?;
    for number in 1..=transfers {
        let from = format!("bank/account/{}", random_below(10));
        let to = format!("bank/account/{}", random_below(10));
        let amount = random_below(50);
        // After a conflict, the closure runs again. If a node fails, the transfer still happens exactly once.
        client
            .transaction(async |txn| {
                add(&txn, &from, -amount).await?;
                add(&txn, &to, amount).await?;
                add(&txn, "bank/transfers", 1).await
            })
            .await?;
        writeln!(stdout(), "transfer {number}: the total is {}", client.transaction(total).await?)?;
    }
    Ok(())
}

/// A key without a value counts as zero, so the total of all accounts is always zero.
async fn add(txn: &Transaction, key: &str, amount: i64) -> Result<()> {
    let before = txn.get(key).await?.map_or(Ok(0), |entry| parse(&entry.value))?;
    txn.put(key, (before + amount).to_string());
    Ok(())
}

async fn total(txn: Transaction) -> Result<i64> {
    let accounts = txn.scan(KeyRange::prefix("bank/account/")).await?;
    accounts.iter().map(|account| parse(&account.value)).sum()
}

fn parse(value: &[u8]) -> Result<i64> {
    Ok(str::from_utf8(value)?.parse()?)
}

fn random_below(limit: u32) -> i64 {
    i64::from(RandomState::new().hash_one(()) as u32 % limit)
}
