//! Adds the deleted objects that the plan's objects refer to, each with what Kubernetes has deleted with it.
//!
//! They join this plan, so two deletions that need each other cause no cycle. Only a Namespace or a Node needs an undo
//! of its own: see [`super::checks::order_of_undos`].

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use server_base::kubernetes;
use server_base::kubernetes::{ObjectKey, Removal};

use super::checks::DEFINITIONS;
use super::object::Object;
use super::plan::{Item, Plan};
use super::registry::Registry;
use super::volumes::{CLAIMS, VOLUMES};
use super::{States, rejected};
use crate::cli::Exit;

/// No pod starts without these. Other names, such as that of a storage class, often have no object.
const REQUIRED: [&str; 5] = ["configmaps", CLAIMS, VOLUMES, "secrets", "serviceaccounts"];
/// These only describe other objects.
const DERIVED: [&str; 5] = ["controllerrevisions", "endpoints", "endpointslices", "events", "ipaddresses"];
pub(super) const CONTAINERS: [&str; 2] = ["minions", "namespaces"];

struct Resolver<'a> {
    states: States<'a>,
    /// By their plural names: the resources' paths, and whether they are namespaced.
    resources: HashMap<String, BTreeMap<String, bool>>,
    /// By the objects' namespaces and names, oldest first.
    removals: HashMap<(&'a str, &'a str), Vec<&'a Removal>>,
    /// The keys of all claims in the earlier state and in `removals`.
    claims: HashSet<Bytes>,
    /// By their owners' UIDs: the keys that were deleted shortly before the deletion.
    dependents: HashMap<String, Vec<Bytes>>,
}

/// Whether nothing is lost if a controller creates another object in its place.
pub(super) fn is_replaceable(object: &Object) -> bool {
    DERIVED.iter().chain(&["jobs", "leases", "pods"]).any(|resource| object.resource == *resource)
}

pub(super) fn add(plan: &mut Plan, states: States<'_>) -> Result<(), Exit> {
    let resolver = Resolver::new(states)?;
    let mut known = plan.indexes();
    let (mut queue, mut seen) = (Vec::from_iter(0..plan.items.len()), HashSet::new());
    while let Some(at) = queue.pop() {
        let user = &plan.items[at].object;
        if user.is_terminating() || DERIVED.contains(&user.resource.as_str()) {
            continue;
        }
        let needs = resolver.named_by(user, &mut plan.stale);
        let (label, owners) = (user.label(), resolver.owners_of(user));
        let names = needs.iter().map(|(key, _)| key);
        let absent_owners = Vec::from_iter(owners.iter().filter(|key| !known.contains_key(*key)));
        for key in names.chain(absent_owners).filter(|key| seen.insert(Bytes::clone(key))) {
            if known.get(key).is_some_and(|&at| !plan.items[at].object.is_terminating()) {
                continue;
            }
            let Some((needed, others)) = resolver.find(key)? else { continue };
            let (with, brings) = (needed.label(), others.iter().map(|one| one.kv.key.clone()).collect());
            let first = Item { reason: format!("{label} needs it"), brings, ..Item::new(needed) };
            let other = |object| Item { reason: format!("it was deleted with {with}"), ..Item::new(object) };
            for item in [first].into_iter().chain(others.into_iter().map(other)) {
                let at = *known.entry(item.object.kv.key.clone()).or_insert(plan.items.len());
                match plan.items.get_mut(at) {
                    None => plan.items.push(Item { is_added: true, ..item }),
                    Some(old) if old.object.is_terminating() => *old = item,
                    Some(_) => continue,
                }
                queue.push(at);
            }
        }
        plan.items[at].needs = needs;
        // Such an owner cannot join the plan, and must be reported as missing.
        let is_summary = |key: &&Bytes| states.objects.nearby.removal(key).is_some_and(|one| one.is_summary);
        plan.items[at].needs.extend(owners.iter().filter(is_summary).map(|key| (key.clone(), true)));
        plan.items[at].brings.extend(owners);
    }
    Ok(())
}

/// Removes the added objects that no restored object needs after all.
pub(super) fn prune(all: &mut Vec<Item>) {
    let (mut queue, added): (Vec<&Item>, Vec<&Item>) = all.iter().partition(|item| !item.is_added);
    let mut unused: HashMap<Bytes, &Item> =
        added.into_iter().map(|item| (item.object.kv.key.clone(), item)).collect();
    while let Some(item) = queue.pop() {
        let keys = item.needs.iter().map(|(key, _)| key).chain(&item.brings);
        queue.extend(keys.filter(|_| item.is_restored()).filter_map(|key| unused.remove(key)));
    }
    let unused: HashSet<Bytes> = unused.into_keys().collect();
    all.retain(|item| !unused.contains(&item.object.kv.key));
}

impl<'a> Resolver<'a> {
    fn new(states: States<'a>) -> Result<Self, Exit> {
        let States { objects, earlier, .. } = states;
        let (resources, removals, claims) = (HashMap::new(), HashMap::new(), earlier.keys(CLAIMS)?);
        let mut resolver = Resolver { states, resources, removals, claims, dependents: HashMap::new() };
        let mut paths = BTreeMap::from(REQUIRED.map(|path| (path.to_owned(), path != VOLUMES)));
        paths.extend(earlier.resources()?.into_iter().map(|one| (one.path, one.is_namespaced)));
        for removal in &objects.nearby.found.removals {
            let Some(key) = objects.parse_key(&removal.kv.key) else { continue };
            paths.insert(key.path.to_owned(), !key.namespace.is_empty());
            resolver.removals.entry((key.namespace, key.name)).or_default().push(removal);
            resolver.claims.extend((key.path == CLAIMS).then(|| removal.kv.key.clone()));
            if removal.last_revision > objects.nearby.after
                && removal.revision <= earlier.revision
                && !CONTAINERS.contains(&key.path)
                && let Some(one) = earlier.object(removal.kv.clone()).filter(|one| !is_replaceable(one))
            {
                for owner in one.owners() {
                    resolver.dependents.entry(owner.uid.clone()).or_default().push(one.kv.key.clone());
                }
            }
        }
        paths.retain(|path, _| path != "pods" && !CONTAINERS.contains(&path.as_str()));
        for (path, is_namespaced) in paths {
            let resource = ObjectKey { path: &path, namespace: "", name: "" }.resource();
            let plural = resource.split('.').next().unwrap_or_default().to_owned();
            resolver.resources.entry(plural).or_default().insert(path, is_namespaced);
        }
        Ok(resolver)
    }

    /// Oldest first, without the summaries.
    fn removals_of(&self, key: &[u8]) -> Vec<&'a Removal> {
        let Some(parts) = self.states.objects.parse_key(key) else { return Vec::new() };
        let named = self.removals.get(&(parts.namespace, parts.name));
        named.into_iter().flatten().copied().filter(|one| one.kv.key == key && !one.is_summary).collect()
    }

    /// See [`Item::needs`] and [`Plan::stale`].
    fn named_by(&self, user: &Object, stale: &mut HashSet<Bytes>) -> Vec<(Bytes, bool)> {
        let (root, fields, mut keys) = (&self.states.objects.root, user.fields(), Vec::new());
        let numbered_claims = |name: &str, is_rest: fn(&u8) -> bool| {
            let prefix = format!("{root}{CLAIMS}/{}/{name}", user.namespace);
            let matches = |key: &&Bytes| {
                key.strip_prefix(prefix.as_bytes()).is_some_and(|rest| rest.iter().all(is_rest))
            };
            Vec::from_iter(self.claims.iter().filter(matches).map(|key| (key.clone(), false)))
        };
        if user.is_custom() {
            keys.push((Bytes::from(format!("{root}{DEFINITIONS}/{}", user.resource)), false));
            // Its operator would create these anew.
            let owned = user.uid().and_then(|uid| self.dependents.get(uid));
            keys.extend(owned.into_iter().flatten().map(|key| (key.clone(), false)));
        }
        // Its templates are unknown, so any claim of its namespace may be its own.
        if user.resource == "statefulsets" && fields.is_null() {
            keys.extend(numbered_claims("", |_| true));
        }
        let is_unbound = user.path == VOLUMES && fields["status"]["phase"] != "Bound";
        let is_old_version = user.path == "replicasets" && fields["spec"]["replicas"] == 0;
        let is_long_gone =
            |one: &Removal| !one.is_written_again && one.last_revision <= self.states.objects.nearby.after;
        for reference in kubernetes::references(&fields) {
            if reference.is_numbered {
                keys.extend(numbered_claims(&reference.name, u8::is_ascii_digit));
                continue;
            }
            let (plural, name) = (&reference.plural, &reference.name);
            // Without its pull secret a pod is accepted, but may not start.
            let is_dispensable = is_old_version || (reference.is_optional && plural != "imagepullsecrets");
            let longest = (0..plural.len()).find_map(|at| self.resources.get(plural.get(at..)?));
            for (path, is_namespaced) in longest.into_iter().flatten() {
                let key = match (is_namespaced, reference.namespace.as_deref().unwrap_or(&user.namespace)) {
                    (true, "") => continue,
                    _ if path == CLAIMS && is_unbound => continue,
                    (true, namespace) => format!("{root}{path}/{namespace}/{name}"),
                    (false, _) => format!("{root}{path}/{name}"),
                };
                if is_dispensable && self.removals_of(key.as_bytes()).pop().is_some_and(is_long_gone) {
                    stale.insert(Bytes::from(key));
                    continue;
                }
                // A custom resource may name what its controller is to create, and an old ReplicaSet starts no pod.
                let is_used = !user.is_custom() && fields["spec"]["replicas"] != 0;
                let is_required = is_used && !reference.is_optional && REQUIRED.contains(&path.as_str());
                keys.push((key.into(), is_required));
            }
        }
        keys
    }

    /// The keys of the owners that a person has deleted.
    fn owners_of(&self, user: &Object) -> Vec<Bytes> {
        let mut keys = Vec::new();
        for owner in user.owners() {
            let names = [(user.namespace.as_str(), owner.name.as_str()), ("", owner.name.as_str())];
            let removals = names.iter().filter_map(|name| self.removals.get(name)).flatten();
            let named =
                removals.filter_map(|one| one.deletion.and(self.states.current.object(one.kv.clone())));
            let is_meant = |one: &Object| owner.refers_to(one) && !CONTAINERS.contains(&one.path.as_str());
            keys.extend(named.filter(is_meant).map(|one| one.kv.key));
        }
        keys
    }

    /// The object that this key must get back, and those that were deleted with it.
    fn find(&self, key: &[u8]) -> Result<Option<(Object, Vec<Object>)>, Exit> {
        let States { objects, earlier, current } = self.states;
        let (then, now) = (earlier.get_key(key)?, current.get_key(key)?.filter(|now| !now.is_terminating()));
        // The key may have had several objects. That of the earlier state counts, or else the one just before it.
        let removals = self.removals_of(key);
        let (older, newer) =
            removals.split_at(removals.partition_point(|one| one.last_revision <= earlier.revision));
        let previous = older.last().filter(|one| {
            then.is_none() && (one.last_revision > objects.nearby.after || self.claims.contains(key))
        });
        let removal = previous.or(newer.first()).or(older.last()).copied();
        let created = then.as_ref().map(|then| then.kv.create_revision);
        let before = removal.and_then(|one| self.before(one).or_else(|| current.object(one.kv.clone())));
        let Some(mut needed) = before.or(then) else { return Ok(None) };
        let is_planned = now.is_none_or(|now| match needed.is_present_as(&now.kv.value) {
            // An interrupted run may have written it, but not the others.
            true => now.kv.create_revision > objects.as_of,
            // The plan reports that another object has replaced it. A new definition does no harm.
            false => {
                now.path != DEFINITIONS
                    && created.map_or(previous.is_some(), |then| then != now.kv.create_revision)
            }
        });
        if !is_planned {
            return Ok(None);
        }
        let root = removal.map(|one| one.root_revision).filter(|root| *root > 0);
        if root.or(removal.map(|one| one.revision)) > Some(objects.as_of) {
            let why = "is needed, and was deleted after the plan: make a new plan";
            return Err(rejected(format_args!("{} {why}", needed.label())));
        }
        if needed.is_terminating() {
            needed.edit(kubernetes::without_deletion);
        }
        let all = objects.nearby.found.removals.iter().filter(|one| !one.is_summary);
        let others = all.filter(|one| Some(one.root_revision) == root && one.kv.key != key);
        let mut keys = others.clone().filter_map(|one| objects.parse_key(&one.kv.key));
        let has_container = keys.any(|key| CONTAINERS.contains(&key.path));
        Ok(Some((needed, others.filter(|_| !has_container).filter_map(|one| self.before(one)).collect())))
    }

    /// The object before the deletion of its root. Later writes are effects of that deletion.
    fn before(&self, removal: &Removal) -> Option<Object> {
        let last = || self.states.current.object(removal.kv.clone());
        if removal.root_revision == 0 || removal.kv.mod_revision < removal.root_revision {
            return last();
        }
        let read = |registry: &Registry<'_>| registry.at(removal.root_revision - 1).get_key(&removal.kv.key);
        read(self.states.current).or_else(|_| read(self.states.earlier)).unwrap_or_else(|_| last())
    }
}
