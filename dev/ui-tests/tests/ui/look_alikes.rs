use zklock::*;

#[zk_lock(path = "/seats/:seat")]
async fn colon(seat: u64) -> Result<(), Error> {
    let _ = seat;
    Ok(())
}

#[zk_lock(path = "/shops/{shop}/seats/<seat.id>")]
async fn angles(shop: u64, seat: Seat) -> Result<(), Error> {
    let _ = (shop, seat.id);
    Ok(())
}

#[zk_lock(path = "/seats/row-$seat")]
async fn dollar(seat: u64) -> Result<(), Error> {
    let _ = seat;
    Ok(())
}

#[zk_lock(path = "/seats/[seat]")]
async fn brackets(seat: u64) -> Result<(), Error> {
    let _ = seat;
    Ok(())
}

#[zk_lock(path = "/seats/#seat.id")]
async fn hash(seat: Seat) -> Result<(), Error> {
    let _ = seat.id;
    Ok(())
}

#[zk_lock(path = "/seats/:id")]
async fn other_name(seat: u64) -> Result<(), Error> {
    let _ = seat;
    Ok(())
}

#[zk_lock(path = "/seats/$x/#1/stock:row")]
async fn no_parameter(row: u64) -> Result<(), Error> {
    let _ = row;
    Ok(())
}

#[zk_lock(path = "/seats/{seat}/:seat")]
async fn used(seat: u64) -> Result<(), Error> {
    Ok(())
}

#[zk_lock(path = LockPath::new("/seats/:seat"))]
async fn meant(seat: u64) -> Result<(), Error> {
    let _ = seat;
    Ok(())
}

struct Seat {
    id: u64,
}

fn main() {}
