//! Clients of leases and of the lock.

use std::time::Duration;

use api::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};
use api::v3lockpb::{LockRequest, UnlockRequest};
use tokio::time::sleep;

use super::session::Session;
use crate::history::{KeyRange, LOCK, Lease, Op, Request};

/// The requested TTL in seconds. A member may grant more.
pub(crate) const TTL: i64 = 4;

/// Keeps a lease with a few keys alive for a while, then revokes it or lets it expire.
pub(super) async fn leases(mut session: Session) {
    while session.is_running() {
        let Some(mut lease) = grant(&mut session, TTL).await else { continue };
        for n in 0..=session.rng.below(3) {
            let put = session.put(&format!("/leased/{:x}/{n}", lease.id).into(), lease.id);
            session.call(put).await;
        }
        for _ in 0..*session.rng.pick(&[0, 1, 3, 40]) {
            if session.is_running() {
                // Occasionally at about the time of expiry.
                let tenths = if session.rng.one_in(20) { session.rng.between(7, 11) } else { 1 };
                sleep(lease.ttl * tenths as u32 / 10).await;
                renew(&mut session, &mut lease).await;
            }
        }
        if session.rng.one_in(2) {
            revoke(&mut session, &mut lease).await;
            // An etcd leader accepts keep-alives until it has applied the revocation itself.
            if !session.shared.has_etcd {
                session.switch_member();
                renew(&mut session, &mut lease).await;
            }
        }
        session.history().leases.push(lease);
    }
}

/// Renews a longer lease so late that the leader has checkpointed a small remaining TTL. The next leader must not use
/// that checkpoint.
pub(super) async fn late_renewals(mut session: Session) {
    while session.is_running() {
        let Some(mut lease) = grant(&mut session, 2 * TTL).await else { continue };
        let put = session.put(&format!("/leased/{:x}", lease.id).into(), lease.id);
        session.call(put).await;
        while session.is_running() && lease.missed.is_none() {
            if session.now() > lease.renewed + lease.ttl * 8 / 10 {
                renew(&mut session, &mut lease).await;
            }
            sleep(Duration::from_millis(session.rng.next_u64() % 1000)).await;
        }
        revoke(&mut session, &mut lease).await;
        session.history().leases.push(lease);
    }
}

/// Acquires the lock, writes with its key as a fencing guard, and unlocks.
pub(super) async fn locks(mut session: Session) {
    while session.is_running() {
        let Some(mut lease) = grant(&mut session, TTL).await else { continue };
        let client = session.next_client().await;
        let requested = session.now();
        if let Ok(held) =
            session.with_timeout(client.lock().lock(LockRequest { name: LOCK.into(), lease: lease.id })).await
        {
            let held = held.into_inner();
            session.record_lease_call("/v3lockpb.Lock/Lock", requested, held.header);
            session.history().lock_grants.push((held.key.clone(), held.header.unwrap_or_default().revision));
            let own = session.call(Op::get(KeyRange::Key(held.key.clone()))).await;
            if let Some(own) = own.and_then(|own| own.found.concat().pop()) {
                let put = session.put(&"/fenced".into(), 0);
                session.call(Request { guard: Some((own.key, own.mod_revision)), ..put.into() }).await;
            }
            let client = session.next_client().await;
            let sent = session.now();
            lease.released = Some(sent);
            if let Ok(unlocked) =
                session.with_timeout(client.lock().unlock(UnlockRequest { key: held.key })).await
            {
                session.record_lease_call("/v3lockpb.Lock/Unlock", sent, unlocked.get_ref().header);
            }
        } else {
            // The lock service deletes the key of a failed call.
            lease.released = Some(requested);
        }
        revoke(&mut session, &mut lease).await;
        session.history().leases.push(lease);
    }
}

async fn grant(session: &mut Session, ttl: i64) -> Option<Lease> {
    let client = session.next_client().await;
    let renewed = session.now();
    let granted = session
        .with_timeout(client.lease().lease_grant(LeaseGrantRequest { ttl, id: 0 }))
        .await
        .ok()?
        .into_inner();
    session.record_lease_call("/etcdserverpb.Lease/LeaseGrant", renewed, granted.header);
    Some(Lease {
        id: granted.id,
        ttl: Duration::from_secs(granted.ttl.unsigned_abs()),
        renewed,
        ..Lease::default()
    })
}

async fn renew(session: &mut Session, lease: &mut Lease) {
    let client = session.next_client().await;
    let sent = session.now();
    match session.with_timeout(client.keep_alive(lease.id)).await {
        Ok(1..) => lease.renewed = sent,
        Ok(_) => _ = lease.missed.get_or_insert(session.now()),
        Err(_) => {}
    }
}

async fn revoke(session: &mut Session, lease: &mut Lease) {
    let client = session.next_client().await;
    let sent = session.now();
    lease.released.get_or_insert(sent);
    if let Ok(revoked) =
        session.with_timeout(client.lease().lease_revoke(LeaseRevokeRequest { id: lease.id })).await
    {
        session.record_lease_call("/etcdserverpb.Lease/LeaseRevoke", sent, revoked.get_ref().header);
        lease.missed.get_or_insert(session.now());
    }
}
