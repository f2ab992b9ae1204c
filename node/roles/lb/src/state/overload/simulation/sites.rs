//! Generates sites and their traffic. Times are in milliseconds.

use std::net::IpAddr;

pub const CROWD_START: u64 = 15_000;
pub const CROWD_END: u64 = CROWD_START + 90_000;

/// SplitMix64.
pub struct Random(pub u64);

impl Random {
    pub fn share(&mut self) -> f64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (((mixed ^ (mixed >> 31)) >> 11) as f64 + 0.5) / (1_u64 << 53) as f64
    }

    pub fn between(&mut self, min: f64, max: f64) -> f64 {
        min + (max - min) * self.share()
    }

    pub fn pick<T: Copy>(&mut self, values: &[T]) -> T {
        values[(self.share() * values.len() as f64) as usize]
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Server {
    /// Accepts a connection when a worker is free, as Gunicorn does.
    AcceptsLate,
    /// Accepts at once. Requests wait for a pool of the instance, or for one that all share.
    OwnPool,
    SharedPool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Shape {
    Constant,
    Exponential,
    HeavyTailed,
}

#[derive(Clone, Copy, Debug)]
struct Route {
    weight: f64,
    mean: f64,
    shape: Shape,
    /// Otherwise it is a static file, an outside API or a long poll.
    needs_worker: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Request {
    pub at: u64,
    pub client: IpAddr,
    pub balancer: usize,
    pub route: u32,
    pub takes: u64,
    pub needs_worker: bool,
    pub patience: u64,
}

#[derive(Debug)]
pub struct Site {
    pub server: Server,
    pub balancers: usize,
    pub instances: usize,
    /// Of each pool.
    pub workers: usize,
    /// The start, the end and the pool of each pause.
    pub pauses: Vec<(u64, u64, usize)>,
    /// The load during the crowd as a multiple of the capacity.
    pub crowd: Option<f64>,
    /// Whether a client that leaves cancels its request, so that its response is never seen.
    pub is_http2: bool,
    routes: Vec<Route>,
    patience: &'static [u64],
    /// The outside APIs slow down from the first time to the second, by the factor.
    slowdown: (f64, f64, f64),
}

impl Site {
    pub fn generate(seed: u64, is_overloaded: bool) -> (Site, Vec<Request>) {
        let random = &mut Random(seed);
        loop {
            let site = Site::new(random, is_overloaded);
            if (4.0..=60.0).contains(&(site.capacity() * 1_000.0)) {
                let requests = site.traffic(random);
                return (Site { is_http2: random.share() < 0.5, ..site }, requests);
            }
        }
    }

    pub fn pools(&self) -> usize {
        if self.server == Server::SharedPool { 1 } else { self.instances }
    }

    fn new(random: &mut Random, is_overloaded: bool) -> Site {
        use Server::{AcceptsLate, OwnPool, SharedPool};
        let server = random.pick(&[AcceptsLate, AcceptsLate, OwnPool, OwnPool, SharedPool]);
        let route = |rank: usize| {
            let needs_worker = server == AcceptsLate || rank == 1 || random.share() < 0.6;
            let means: &[f64] = match needs_worker {
                true => &[20.0, 50.0, 100.0, 200.0, 500.0],
                false => &[5.0, 5.0, 300.0, 1_000.0, 4_000.0, 20_000.0],
            };
            let shape = random.pick(&[Shape::Constant, Shape::Exponential, Shape::HeavyTailed]);
            Route { weight: 1.0 / rank as f64, mean: random.pick(means), shape, needs_worker }
        };
        let mut routes = Vec::from_iter((1..=12).map(route));
        routes.truncate(random.pick(&[1, 2, 3, 6, 12]));
        let start = random.between(10_000.0, 40_000.0);
        let end = start + random.pick(&[1.0, 1.0, 5_000.0, 20_000.0]);
        let mut site = Site {
            server,
            balancers: random.pick(&[1, 2, 2, 3]),
            instances: random.pick(&[1, 2, 3, 4]),
            workers: random.pick(&[1, 2, 4, 8, 16]),
            pauses: Vec::new(),
            crowd: is_overloaded.then(|| random.pick(&[1.5, 3.0, 10.0])),
            is_http2: false,
            routes,
            patience: random.pick::<&[u64]>(&[
                &[10_000],
                &[4_000, 10_000],
                &[10_000, 60_000],
                &[30_000],
            ]),
            slowdown: (start, end, random.pick(&[1.0, 1.0, 3.0, 10.0])),
        };
        for _ in 0..random.pick(&[0, 0, 1, 2]) {
            let start = random.between(5_000.0, 55_000.0) as u64;
            let pool = (random.share() * site.pools() as f64) as usize;
            site.pauses.push((start, start + random.pick(&[200, 1_000, 4_000]), pool));
        }
        site
    }

    /// Requests per millisecond.
    fn capacity(&self) -> f64 {
        let working = self.routes.iter().filter(|route| route.needs_worker);
        let work: f64 = working.map(|route| route.weight * route.mean).sum();
        (self.pools() * self.workers) as f64 * self.total_weight() / work
    }

    fn total_weight(&self) -> f64 {
        self.routes.iter().map(|route| route.weight).sum()
    }

    fn traffic(&self, random: &mut Random) -> Vec<Request> {
        let (load, mut at, mut requests) = (random.between(0.1, 0.8), 0.0, Vec::new());
        let end = if self.crowd.is_some() { CROWD_END as f64 } else { 60_000.0 };
        while at < end {
            let factor = self.crowd.filter(|_| at >= CROWD_START as f64).unwrap_or(load);
            at -= random.share().ln() / (factor * self.capacity());
            requests.push(self.request(at, requests.len() as u32, random));
        }
        for _ in 0..random.pick(&[0, 1, 2, 3]) {
            let (start, spread) = (random.between(0.0, 55_000.0), random.pick(&[1.0, 2_000.0]));
            let (first, is_one_client) = (requests.len() as u32, random.share() < 0.5);
            for number in 0..(random.pick(&[500.0, 2_000.0, 8_000.0]) * self.capacity()) as u32 {
                let client = if is_one_client { first } else { first + number };
                requests.push(self.request(start + spread * random.share(), client, random));
            }
        }
        requests.sort_by_key(|request| request.at);
        requests
    }

    fn request(&self, at: f64, client: u32, random: &mut Random) -> Request {
        let mut left = random.share() * self.total_weight();
        let is_chosen = |route: &Route| {
            left -= route.weight;
            left <= 0.0
        };
        let index = self.routes.iter().position(is_chosen).unwrap_or(0);
        let Route { mean, shape, needs_worker, .. } = self.routes[index];
        let normal =
            (-2.0 * random.share().ln()).sqrt() * random.between(0.0, std::f64::consts::TAU).cos();
        let mut takes = match shape {
            Shape::Constant => mean,
            Shape::Exponential => -mean * random.share().ln(),
            Shape::HeavyTailed => mean * (normal - 0.5).exp(),
        };
        let (start, end, factor) = self.slowdown;
        if !needs_worker && mean > 5.0 {
            takes *= 1.0 + (factor - 1.0) * ((at - start) / (end - start)).clamp(0.0, 1.0);
        }
        // Clients expect a request that is slow by nature to be slow. None outlasts the timeout.
        let takes = takes.clamp(1.0, 25_000.0) as u64;
        let patience = random.pick(self.patience).max(takes * 3);
        let balancer = (client as usize).wrapping_mul(2_654_435_761) / 7 % self.balancers;
        let client = IpAddr::from(client.to_be_bytes());
        Request {
            at: at as u64 + 1,
            client,
            balancer,
            route: index as u32,
            takes,
            needs_worker,
            patience,
        }
    }
}
