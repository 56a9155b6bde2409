"""Judges an undo by the store's events and the API server's objects. It shares no code with `gravenctl`."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from datetime import datetime

from graph_generator import CLAIM, VOLUME, store_key
from undo import Object

# An undo accounts for the keys deleted from a minute before its deletion on. This leaves room for the watch's delay.
AROUND_SECONDS = 50
# The kind that a field refers to, by a name or by an object with a name.
REFERENCE_FIELDS = {field: kind for kind, fields in {
    "Secret": "secret secretName secretRef secretKeyRef imagePullSecrets", "ConfigMap": "configMap configMapRef",
    "ServiceAccount": "serviceAccountName", "Node": "nodeName", CLAIM: "claimName", VOLUME: "volumeName",
}.items() for field in fields.split()}

State = dict[str, Object]


@dataclass(frozen=True)
class Event:
    """`change` is created, updated or deleted. `time` is when the watch delivered it."""

    revision: int
    time: float
    change: str
    key: str


def uid(one: Object | None) -> str | None:
    return one["metadata"]["uid"] if one else None


def created_at(one: Object) -> float:
    """Rounded down to a second."""
    return datetime.fromisoformat(one["metadata"]["creationTimestamp"]).timestamp()


def is_terminating(one: Object) -> bool:
    return "deletionTimestamp" in one["metadata"]


def parents(one: Object) -> set[str]:
    """The objects whose deletion makes Kubernetes delete this one."""
    namespace = one["metadata"].get("namespace", "")
    found = [(owner["kind"], owner["name"]) for owner in one["metadata"].get("ownerReferences", [])]
    found += [("Namespace", namespace), ("Node", one.get("spec", {}).get("nodeName"))]
    return {store_key(kind, namespace, name) for kind, name in found if name}


def named_objects(value: object, field: str = "") -> Iterator[tuple[str, str]]:
    if isinstance(value, dict):
        for name, part in value.items():
            yield from named_objects(part, field if name == "name" else name)
    elif isinstance(value, list):
        for part in value:
            yield from named_objects(part, field)
    elif isinstance(value, str) and field in REFERENCE_FIELDS:
        yield REFERENCE_FIELDS[field], value


def references(one: Object) -> set[str]:
    """Includes the claims that a controller creates for the object."""
    name, spec = one["metadata"]["name"], one.get("spec", {})
    first = spec.get("ordinals", {}).get("start", 0)
    claims = [f"{template['metadata']['name']}-{name}-{first + number}"
              for template in spec.get("volumeClaimTemplates", []) for number in range(spec["replicas"])]
    claims += [f"{name}-{volume['name']}" for volume in spec.get("volumes", []) if "ephemeral" in volume]
    found = [*named_objects(spec), *((CLAIM, claim) for claim in claims)]
    return parents(one) | {store_key(kind, one["metadata"].get("namespace", ""), name) for kind, name in found}


@dataclass
class Observation:
    """The graphs of one undo: `original` before any deletion, and `before` and `after` the undo."""

    original: State
    before: State
    after: State
    # The last deletion of each key before the undo, and all events since the undo began.
    deleted: dict[str, Event]
    events: list[Event]
    # What gravenctl says: the deletion's beginning, the keys that it wrote, and those that it left out.
    deletion_time: float
    written: set[str]
    listed: set[str]

    def is_back(self, key: str) -> bool:
        return key in self.after and created_at(self.after[key]) <= self.deleted[key].time

    def restored(self) -> set[str]:
        return self.written | {key for key in self.deleted if key not in self.before and self.is_back(key)}

    def faults_of_success(self) -> Iterator[str]:
        for key, event in self.deleted.items():
            if event.time > self.deletion_time - AROUND_SECONDS and key not in self.listed and not self.is_back(key):
                yield f"{key} is neither back nor listed"
        for key in sorted(self.restored()):
            if key not in self.after or (key not in self.before and not self.is_back(key)):
                yield f"{key} was collected again"
            elif is_terminating(self.after[key]):
                yield f"{key} is terminating"
            else:
                yield from self.faults_of_references(key)

    def faults_of_references(self, key: str) -> Iterator[str]:
        one = self.after[key]
        for other in sorted(references(one) & self.original.keys()):
            now = self.after.get(other)
            if not now:
                yield f"{key} refers to {other}, which is missing"
            elif is_terminating(now):
                yield f"{key} refers to {other}, which is being deleted"
            elif now["kind"] in (CLAIM, VOLUME, "Secret") and key in self.deleted and created_at(now) > self.deleted[key].time:
                yield f"{key} refers to {other}, which was created anew"
            elif now["kind"] == VOLUME and now["spec"].get("claimRef", {}).get("uid") != uid(one):
                yield f"{key} refers to {other}, which is not bound to it"

    def faults_of_refusal(self) -> Iterator[str]:
        """The scheduler updates a pending pod's status when any node changes."""
        for event in self.events:
            if event.change != "updated" or self.before[event.key].get("status", {}).get("phase") != "Pending":
                yield f"{event.key} was {event.change}"


def check_planted_faults() -> None:
    """The checker must accept the correct undo of a claim and its volume, and find each planted fault."""
    def make(kind: str, spec: Object, **more: str) -> Object:
        own = {"name": "data", "namespace": "g1", "uid": kind, "creationTimestamp": "1970-01-01T00:00:01Z", **more}
        return {"kind": kind, "metadata": own, "spec": spec}

    claim, volume = (store_key(kind, "g1", "data") for kind in (CLAIM, VOLUME))
    state = {claim: make(CLAIM, {"volumeName": "data"}), volume: make(VOLUME, {"claimRef": {"uid": CLAIM}})}
    deleted = {key: Event(revision, 10, "deleted", key) for revision, key in enumerate(state)}
    correct = Observation(state, {}, state, deleted, [Event(2, 20, "created", claim)], 10, {claim}, set())
    assert not any(correct.faults_of_success()) and any(correct.faults_of_refusal())
    for fault, after in {
        "neither back nor listed": {claim: state[claim]},
        "missing": {claim: state[claim]},
        "collected again": {volume: state[volume]},
        "terminating": {**state, claim: make(CLAIM, {}, deletionTimestamp="")},
        "being deleted": {**state, volume: make(VOLUME, {}, deletionTimestamp="")},
        "created anew": {**state, volume: make(VOLUME, {}, creationTimestamp="1970-01-01T00:00:20Z")},
        "not bound": {**state, volume: make(VOLUME, {})},
    }.items():
        assert any(fault in found for found in replace(correct, after=after).faults_of_success()), fault
