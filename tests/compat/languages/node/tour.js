// The client tour through etcd3, a Node client of etcd, with a certificate and a login.
//
// usage: node tour.js HOST:PORT CERTIFICATES        (see tests/compat/secure/serve.py)
//
// The expected responses come from etcd 3.7.1, which passes the same program.
'use strict';

const assert = require('node:assert/strict');
const { once } = require('node:events');
const { readFileSync } = require('node:fs');
const { Etcd3 } = require('etcd3');

const [endpoint, pki] = process.argv.slice(2);
const credentials = {
  rootCertificate: readFileSync(`${pki}/ours.pem`),
  privateKey: readFileSync(`${pki}/client.key`),
  certChain: readFileSync(`${pki}/client.pem`),
};
// TLS server name indication needs a host name, not an IP address.
const hosts = `https://${endpoint.replace('127.0.0.1', 'localhost')}`;
const connect = (username, password) => new Etcd3({ hosts, credentials, auth: { username, password } });

const expectError = (call, text) => assert.rejects(call, (error) => error.message.includes(text) || assert.fail(error));

async function data(client) {
  await client.put('tour/a').value('1');
  assert.equal(await client.get('tour/a').string(), '1');
  assert.equal(await client.get('tour/absent'), null);
  const swap = () => client.if('tour/a', 'Value', '==', '1')
    .then(client.put('tour/a').value('2'))
    .else(client.get('tour/a'))
    .commit();
  assert.equal((await swap()).succeeded, true);
  const again = await swap();
  assert.equal(again.succeeded, false);
  assert.equal(again.responses[0].response_range.kvs[0].value.toString(), '2');
  const binary = Buffer.from([0, 255, 10]);
  await client.put('tour/b').value(binary);
  assert.deepEqual(await client.getAll().prefix('tour/').buffers(), { 'tour/a': Buffer.from('2'), 'tour/b': binary });
  assert.equal((await client.delete().key('tour/b')).deleted, '1');
}

async function watch(client) {
  const watcher = await client.watch().prefix('tour/watched/').create();
  for (let number = 0; number < 20; number++) {
    const event = once(watcher, 'put');
    await client.put(`tour/watched/${number}`).value(String(number));
    const [put] = await event;
    assert.deepEqual([put.key.toString(), put.value.toString()], [`tour/watched/${number}`, String(number)]);
  }
  const event = once(watcher, 'delete');
  await client.delete().key('tour/watched/0');
  assert.equal((await event)[0].key.toString(), 'tour/watched/0');
  await watcher.cancel();
}

async function lease(client) {
  const lease = client.lease(60);
  await lease.put('tour/leased').value('1');
  assert.ok((await lease.keepaliveOnce()).TTL === '60');
  await lease.revoke();
  assert.equal(await client.get('tour/leased'), null);
}

async function lock(client, other) {
  const held = await client.lock('tour/lock').acquire();
  await expectError(other.lock('tour/lock').acquire(), 'lock');
  await held.release();
  await (await other.lock('tour/lock').acquire()).release();
}

async function election(client, other) {
  const [mine, theirs] = [client, other].map((each) => each.namespace('tour/').election('one'));
  const campaign = mine.campaign('me');
  await once(campaign, 'elected');
  assert.equal(await theirs.leader(), 'me');
  const next = theirs.campaign('you');
  const elected = once(next, 'elected');
  await campaign.resign();
  await elected;
  assert.equal(await mine.leader(), 'you');
  await next.resign();
}

async function main() {
  const client = connect('tour', 'secret');
  const other = connect('tour', 'secret');
  const root = connect('root', 'secret');
  await data(client);
  await watch(client);
  await lease(client);
  await lock(client, other);
  await election(client, other);
  await expectError(client.put('other').value('1'), 'permission denied');
  await expectError(client.getAll().strings(), 'permission denied');
  const wrong = connect('tour', 'wrong');
  await expectError(wrong.get('tour/a'), 'authentication failed, invalid user ID or password');

  // The client replaces an invalidated token automatically while its password is correct.
  await root.user('tour').setPassword('secret');
  assert.equal(await client.get('tour/a').string(), '2');
  await root.user('tour').setPassword('other');
  await expectError(client.get('tour/a'), 'authentication failed, invalid user ID or password');
  const again = connect('tour', 'other');
  assert.equal(await again.get('tour/a').string(), '2');
  for (const each of [client, other, root, wrong, again]) each.close();
  console.log('node tour: passed');
}

main().catch((error) => {
  console.error('node tour:', error);
  process.exit(1);
});
