//! The requests of `ctl files`.

use bytes::Bytes;
use rung_admin::RoleRequest;
use rung_api::endpoints::FilesApi;
use rung_api::soft::BucketStatus;
use rung_api::{BucketAccess, BucketInfo};
use rung_control_plane::state::{AppRecord, DatabaseRecord, StoreKind};
use rung_control_plane::{State, View};
use rung_host::cluster::site_url::site_url;
use rung_host::handle::role::{endpoint, respond};
use rung_proto::{Code, Failure, Role};

use crate::FilesRole;
use crate::variables::REGION;

pub async fn answer(role: &FilesRole, request: RoleRequest) -> Result<Bytes, Failure> {
    match endpoint(Role::Files, &request)? {
        FilesApi::ListBuckets(it) => {
            respond(&it, &list(&role.host.control.state(), &role.host.view()))
        }
        FilesApi::GetBucketAccess(it) => respond(&it, &access(role, &it.app).await?),
        FilesApi::FindPrivateObjects(it) => {
            respond(&it, &crate::acls::find_private(role, &it.app, request.body(&it)?).await)
        }
    }
}

pub fn list(state: &State, view: &View) -> Vec<BucketInfo> {
    let shards = rung_storage::status::shards(StoreKind::Files, state, view);
    let info = |store: &DatabaseRecord| BucketInfo {
        app: store.owner().to_owned(),
        quota: state.apps.get(store.owner()).and_then(AppRecord::bucket_quota),
        usage: usage(store, view).cloned(),
        store: shards.iter().find(|shard| shard.database == store.name).cloned(),
    };
    state.stores(StoreKind::Files).map(info).collect()
}

fn usage<'a>(store: &DatabaseRecord, view: &'a View) -> Option<&'a BucketStatus> {
    let (primary, _) = view.primary(store.shards.get(&0)?.group)?;
    view.soft.get(&primary)?.buckets.iter().find(|bucket| bucket.app == store.owner())
}

async fn access(role: &FilesRole, app: &str) -> Result<BucketAccess, Failure> {
    let (host, state) = (&role.host, role.host.control.state());
    if !state.databases.contains_key(&StoreKind::Files.name_for(app)) {
        return Err(Failure::new(Code::NotFound, format!("{app} has no bucket in this cluster"))
            .next("add [files] without `endpoint` to its rung.toml, and deploy it"));
    }
    let domain = state.apps.get(app).and_then(|app| app.bucket()?.domain.as_deref());
    let address = host.offers.client_ports.address(Role::Files).await?;
    Ok(BucketAccess {
        bucket: app.to_owned(),
        endpoint: format!("http://{address}"),
        public_endpoint: domain.map(|domain| site_url(domain, &state, &host.settings)),
        region: REGION.to_owned(),
        access_key_id: app.to_owned(),
        secret_access_key: host.password(Role::Files, app).await?,
    })
}
