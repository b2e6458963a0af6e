//! Runs the print service on `PRINTING_ADDRESS`, by default 127.0.0.1:8086, and prints into the
//! folder `tray`.
//!
//! `DATABASE_URL` names a database that `countersign migrate` has set up.
//! Clients authenticate with `PRINTING_TOKEN`.

use countersign_sessions::{Authenticator, Error, PATH, Principal, Service};
use std::path::Path;

#[tokio::main]
async fn main() -> Result<(), Error> {
    let variable =
        |name| std::env::var(name).map_err(|_| format!("set the environment variable {name}"));
    let token = variable("PRINTING_TOKEN")?;
    let pool = sqlx::PgPool::connect(&variable("DATABASE_URL")?).await?;
    sqlx::query(printing::SCHEMA).execute(&pool).await?;
    let tray = Path::new("tray");
    std::fs::create_dir_all(tray)?;

    let service = Service::with_pool(&pool).actor(printing::printer(tray)).build()?;
    let source = service.source().await?;
    let authenticator = Authenticator::for_one(&token, Principal::with_roles("ada".parse()?, []));
    let address = variable("PRINTING_ADDRESS").unwrap_or_else(|_| "127.0.0.1:8086".to_owned());
    let server = service.listen(address.parse()?, authenticator).await?;
    println!("{source} is listening on http://{}{PATH}", server.address());
    service.run(async { drop(tokio::signal::ctrl_c().await) }).await;
    Ok(())
}
