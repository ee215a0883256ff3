//! The revenue of each city, from users in CSV and their orders in JSON.

use gristmill::{Dataset, read_csv, read_json};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct User {
    name: String,
    city: String,
}

#[derive(Serialize, Deserialize)]
struct Order {
    user: String,
    cents: u64,
}

#[derive(Serialize, Deserialize)]
pub struct City {
    pub name: String,
    pub cents: u64,
}

pub fn cities(users: &str, orders: &str) -> Dataset<City> {
    let users = read_csv::<User>(users).map(|user| (user.name, user.city));
    let orders = read_json::<Order>(orders).map(|order| (order.user, order.cents));

    let cents_by_city = orders.join(&users).map(|(_, (cents, city))| (city, cents));
    cents_by_city.sum_by_key().map(|(name, cents)| City { name, cents })
}
