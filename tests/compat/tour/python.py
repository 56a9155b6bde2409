"""The client tour through aetcd, a Python client of etcd on grpcio.

usage: python tests/compat/tour/python.py HOST:PORT [CERTIFICATES]

With certificates (see ../secure/serve.py) the tour uses mutual TLS and logs in.

The expected responses come from etcd 3.7.1, which passes the same program. Revisions are relative to the starting
revision (base), so the store need not be empty. Checks that the client has no method for (historical reads, gRPC codes)
use its stubs directly.
"""

import asyncio
import sys
import time

import aetcd
import grpc
from aetcd import rpc

TIMEOUT = 60  # seconds, bounds every wait
END = b'tour0'  # the first key after the prefix tour/
DENIED = 'etcdserver: permission denied'


class Tour:
    def __init__(self, client):
        self.client = client
        self.base = 0
        self.checks = 0

    def expect_equal(self, what, expected, got):
        self.checks += 1
        if expected != got:
            sys.exit(f'python tour: {what}\n  expected {expected!r}\n  got      {got!r}')

    async def expect_error(self, what, error, text, call):
        """Checks the type of the client's exception and the error message."""
        try:
            await call
        except aetcd.ClientError as e:
            self.expect_equal(f'{what}: exception', error.__name__, type(e).__name__)
            self.expect_equal(f'{what}: text', text, str(e))
        else:
            sys.exit(f'python tour: {what}: succeeded, expected {text!r}')

    async def expect_grpc_error(self, what, code, text, call):
        """Checks the gRPC code and the error message."""
        try:
            await call
        except rpc.AioRpcError as e:
            self.expect_equal(f'{what}: code', code, e.code().name)
            self.expect_equal(f'{what}: text', text, e.details())
        else:
            sys.exit(f'python tour: {what}: succeeded, expected {text!r}')

    def range(self, **options):
        request = rpc.RangeRequest(key=b'tour/', range_end=END)
        for name, value in options.items():
            setattr(request, name, value)
        return self.client.kvstub.Range(request, metadata=self.client.metadata)

    async def run(self):
        await self.client.connect()
        cleared = await self.client.delete_prefix(b'tour/')
        self.base = cleared.header.revision
        await self.put()
        await self.get()
        await self.history()
        await self.delete()
        await self.txn()
        await self.lease()
        await self.watch()
        await self.compact()

    async def put(self):
        for i, key in enumerate((b'a', b'b', b'c')):
            response = await self.client.put(b'tour/' + key, b'%d' % (i + 1))
            self.expect_equal('revision of put', self.base + i + 1, response.header.revision)
        response = await self.client.put(b'tour/a', b'one', prev_kv=True)  # +4
        self.expect_equal('previous value', b'1', response.prev_kv.value)
        await self.client.put(b'tour/\x00\xff', b'\xfe\x00')  # +5
        await self.client.put(b'tour/empty', b'')  # +6
        await self.expect_error('put without a key', aetcd.InvalidArgumentError, 'etcdserver: key is not provided',
                                self.client.put(b'', b'x'))
        await self.expect_error('put with an unknown lease', aetcd.ClientError, 'etcdserver: requested lease not found',
                                self.client.put(b'tour/a', b'x', lease=0x7fffffff))
        await self.expect_grpc_error('ignore_value on a missing key', 'INVALID_ARGUMENT', 'etcdserver: key not found',
                                     self.client.kvstub.Put(rpc.PutRequest(key=b'tour/absent', ignore_value=True),
                                                            metadata=self.client.metadata))
        await self.expect_error('put that is too large', aetcd.InvalidArgumentError, 'etcdserver: request is too large',
                                self.client.put(b'tour/a', b'x' * 1572864))

    async def get(self):
        got = await self.client.get(b'tour/a')
        self.expect_equal('get', (b'tour/a', b'one', self.base + 1, self.base + 4, 2, 0),
                          (got.key, got.value, got.create_revision, got.mod_revision, got.version, got.lease))
        self.expect_equal('revision of get', self.base + 6, got.header.revision)
        self.expect_equal('serializable', b'one', (await self.client.get(b'tour/a', serializable=True)).value)
        self.expect_equal('absent', None, await self.client.get(b'tour/absent'))
        got = await self.client.get_prefix(b'tour/')
        self.expect_equal('prefix', [(b'tour/\x00\xff', b'\xfe\x00'), (b'tour/a', b'one'), (b'tour/b', b'2'), (b'tour/c', b'3'),
                                     (b'tour/empty', b'')], [(kv.key, kv.value) for kv in got])
        self.expect_equal('count', (5, False), (got.count, got.more))
        got = await self.client.get_range(b'tour/a', b'tour/d', sort_order='descend', sort_target='mod')
        self.expect_equal('sorted', [b'tour/a', b'tour/c', b'tour/b'], [kv.key for kv in got])
        got = await self.client.get_prefix(b'tour/', keys_only=True)
        self.expect_equal('keys only', {b''}, {kv.value for kv in got})
        response = await self.range(limit=2)
        self.expect_equal('limit', (2, 5, True), (len(response.kvs), response.count, response.more))
        response = await self.range(count_only=True)
        self.expect_equal('count only', (0, 5, False), (len(response.kvs), response.count, response.more))
        response = await self.range(min_mod_revision=self.base + 4)
        self.expect_equal('min mod revision', [b'tour/\x00\xff', b'tour/a', b'tour/empty'], [kv.key for kv in response.kvs])

    async def history(self):
        for at, expected in ((1, [b'1']), (2, [b'1', b'2']), (3, [b'1', b'2', b'3']), (4, [b'one', b'2', b'3'])):
            response = await self.range(revision=self.base + at)
            self.expect_equal(f'history at {at}', expected, [kv.value for kv in response.kvs])
            self.expect_equal('a historical read reports the newest revision', self.base + 6, response.header.revision)
        await self.expect_grpc_error('future', 'OUT_OF_RANGE', 'etcdserver: mvcc: required revision is a future revision',
                                     self.range(revision=self.base + 100))

    async def delete(self):
        gone = await self.client.delete(b'tour/c', prev_kv=True)  # +7
        self.expect_equal('delete', (1, b'3', self.base + 7), (gone.deleted, gone.prev_kv.value, gone.header.revision))
        self.expect_equal('delete of nothing', None, await self.client.delete(b'tour/c'))

    async def txn(self):
        t = self.client.transactions
        succeeded, responses = await self.client.transaction(
            compare=[t.value(b'tour/a') == b'one', t.version(b'tour/a') > 1, t.create(b'tour/absent') == 0],
            success=[t.put(b'tour/txn', b'yes'), t.get(b'tour/txn'), t.delete(b'tour/empty')],
            failure=[t.put(b'tour/txn', b'no')])  # +8
        self.expect_equal('txn', True, succeeded)
        self.expect_equal('put in a txn', self.base + 8, responses[0].response_put.header.revision)
        self.expect_equal('get in a txn', b'yes', responses[1][0][0])
        self.expect_equal('delete in a txn', 1, responses[2].response_delete_range.deleted)
        succeeded, responses = await self.client.transaction(
            compare=[t.mod(b'tour/a') > self.base + 100], success=[], failure=[t.put(b'tour/txn', b'no')])  # +9
        self.expect_equal('txn that takes its else branch', (False, self.base + 9),
                          (succeeded, responses[0].response_put.header.revision))
        await self.expect_error('a key put twice', aetcd.InvalidArgumentError,
                                'etcdserver: duplicate key given in txn request',
                                self.client.transaction(compare=[], success=[t.put(b'tour/x', b'1'), t.put(b'tour/x', b'2')],
                                                        failure=[]))

    async def lease(self):
        lease = await self.client.lease(600)
        self.expect_equal('TTL', 600, lease.ttl)
        await self.client.put(b'tour/leased', b'1', lease=lease)  # +10
        self.expect_equal('attached keys', [b'tour/leased'], list(await lease.keys()))
        self.expect_equal('granted', 600, await lease.granted_ttl())
        self.expect_equal('keep alive', 600, (await lease.refresh()).TTL)
        await self.expect_error('a lease id twice', aetcd.DuplicateLeaseError, '', self.client.lease(10, lease.id))
        await lease.revoke()  # +11
        await self.expect_error('revoke twice', aetcd.ClientError, 'etcdserver: requested lease not found', lease.revoke())
        self.expect_equal('TTL of a revoked lease', -1, await lease.remaining_ttl())
        self.expect_equal('keep alive of a revoked lease', 0, (await lease.refresh()).TTL)
        self.expect_equal('its key is gone', None, await self.client.get(b'tour/leased'))

        lease = await self.client.lease(1)
        self.expect_equal('the shortest TTL', 2, lease.ttl)
        await self.client.put(b'tour/short', b'1', lease=lease)  # +12
        deadline = time.monotonic() + TIMEOUT
        while await self.client.get(b'tour/short') is not None:  # expiry at +13
            if time.monotonic() > deadline:
                sys.exit('python tour: a lease with a TTL of 2 s did not expire')
            await asyncio.sleep(0.05)

    async def events(self, watch, count):
        got = []
        async for event in watch:
            got.append((event.kind, event.kv.key, event.kv.value, event.kv.mod_revision - self.base))
            if len(got) == count:
                return got

    async def watch(self):
        past = await self.client.watch_prefix(b'tour/', start_revision=self.base + 7)
        self.expect_equal('watch from the past', [
            ('DELETE', b'tour/c', b'', 7), ('PUT', b'tour/txn', b'yes', 8), ('DELETE', b'tour/empty', b'', 8),
            ('PUT', b'tour/txn', b'no', 9), ('PUT', b'tour/leased', b'1', 10), ('DELETE', b'tour/leased', b'', 11),
            ('PUT', b'tour/short', b'1', 12), ('DELETE', b'tour/short', b'', 13),
        ], await asyncio.wait_for(self.events(past, 8), TIMEOUT))
        await past.cancel()
        live = await self.client.watch(b'tour/live', prev_kv=True)
        await self.client.put(b'tour/live', b'1')  # +14
        await self.client.put(b'tour/other', b'1')  # +15
        await self.client.delete(b'tour/live')  # +16
        self.expect_equal('watch live', [('PUT', b'tour/live', b'1', 14), ('DELETE', b'tour/live', b'', 16)],
                          await asyncio.wait_for(self.events(live, 2), TIMEOUT))
        await live.cancel()

    async def compact(self):
        compacted = 'etcdserver: mvcc: required revision has been compacted'
        await self.client.compact(self.base + 8, physical=True)
        await self.expect_error('compact twice', aetcd.ClientError, compacted, self.client.compact(self.base + 8))
        await self.expect_error('compact the future', aetcd.ClientError,
                                'etcdserver: mvcc: required revision is a future revision',
                                self.client.compact(self.base + 100))
        await self.expect_grpc_error('read a compacted revision', 'OUT_OF_RANGE', compacted, self.range(revision=self.base + 7))
        response = await self.range(revision=self.base + 8)
        self.expect_equal('read the compacted revision itself', [b'tour/\x00\xff', b'tour/a', b'tour/b', b'tour/txn'],
                          [kv.key for kv in response.kvs])
        watch = await self.client.watch(b'tour/a', start_revision=self.base + 1)
        try:
            await asyncio.wait_for(self.events(watch, 1), TIMEOUT)
        except aetcd.RevisionCompactedError as e:
            self.expect_equal('watch from a compacted revision', self.base + 8, e.compacted_revision)
        else:
            sys.exit('python tour: a watch from a compacted revision was served')


def read(path):
    with open(path, 'rb') as file:
        return file.read()


class SecureTour(Tour):
    """Adds the checks that need authentication."""

    def __init__(self, client, connect):
        super().__init__(client)
        self.connect = connect

    async def run(self):
        await super().run()
        root, self.client = self.client, self.connect('tour', 'secret')
        wrong = 'etcdserver: authentication failed, invalid user ID or password'
        await self.expect_error('a wrong password', aetcd.InvalidArgumentError, wrong,
                                self.connect('tour', 'wrong').connect())
        await self.expect_error('a key without permission', aetcd.ClientError, DENIED, self.client.put(b'other', b'1'))
        await self.expect_error('a range wider than the permission', aetcd.ClientError, DENIED, self.client.get_prefix(b'to'))
        await self.lock()
        await self.change_password(root)
        await self.client.close()

    async def lock(self):
        held, other = self.client.lock(b'tour/lock', ttl=60), self.client.lock(b'tour/lock', ttl=60)
        self.expect_equal('lock', True, await held.acquire())
        waiting = asyncio.create_task(other.acquire(timeout=TIMEOUT))
        self.expect_equal('unlock', True, await held.release())
        self.expect_equal('the waiter gets the lock', True, await waiting)
        await other.release()

    async def change_password(self, root):
        """Checks that a password change invalidates existing tokens."""
        change = rpc.AuthUserChangePasswordRequest(name='tour', password='other')
        await root.auth_stub.UserChangePassword(change, metadata=root.metadata)
        await self.expect_error('a token of the old password', aetcd.exceptions.UnauthenticatedError,
                                'etcdserver: invalid auth token', self.client.get(b'tour/a'))
        async with self.connect('tour', 'other') as again:
            self.expect_equal('a token of the new one', b'one', (await again.get(b'tour/a')).value)


async def main():
    endpoint, *pki = sys.argv[1:]
    host, port = endpoint.rsplit(':', 1)

    def connect(name=None, password=None):
        return aetcd.Client(host=host, port=int(port), username=name, password=password)

    if pki:
        # The client has no TLS support, so replace its grpcio channel factory.
        credentials = grpc.ssl_channel_credentials(
            *(read(f'{pki[0]}/{name}') for name in ('ours.pem', 'client.key', 'client.pem')))
        rpc.insecure_channel = lambda target, options: rpc.secure_channel(target, credentials, list(options))
    async with (connect('root', 'secret') if pki else connect()) as client:
        tour = SecureTour(client, connect) if pki else Tour(client)
        await asyncio.wait_for(tour.run(), 300)
        print(f'python tour: {tour.checks} checks passed')


if __name__ == '__main__':
    if len(sys.argv) not in (2, 3):
        sys.exit('usage: python.py HOST:PORT [CERTIFICATES]')
    asyncio.run(main())
