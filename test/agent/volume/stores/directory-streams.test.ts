// Tests who may use a backup directory on another node.

import { randomBytes } from 'node:crypto'
import { existsSync, readdirSync } from 'node:fs'
import t, { type Test } from 'tap'
import { BackupDirectories } from '../../../../agent/volume/stores/directory-streams.ts'
import { openStore } from '../../../../agent/volume/stores/open-store.ts'
import { checkStore, targetAt } from '../../../support/backups/store-contract.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { waitFor } from '../../../support/wait.ts'
import { connectNodes, type MemoryNode, makeMemoryNode } from '../../peers/memory-cluster.ts'

const { signal } = new AbortController()
const refusal = { message: /may not use the directory/ }

/** Connects a manager and two workers to the node that has the directory. One worker is listed. */
async function start(t: Test) {
  const path = scratchDirectory(t)
  const spoolDirectory = `${scratchDirectory(t)}/spool`
  const nodes = [makeMemoryNode(1, 'manager'), ...[2, 3, 4].map((n) => makeMemoryNode(n, 'worker'))]
  const [manager, listed, other, server] = nodes
  const orders = { groups: [], directories: [{ path, nodeIds: [listed.id] }] }
  const on = (node: MemoryNode, ownId = node.id) =>
    new BackupDirectories({
      ownId,
      spoolDirectory,
      streams: { open: (id, { kind, header }) => node.peers.openStream(id, kind, header) },
      orders: () => orders,
      isManager: (id) => id === manager.id,
    })
  const served = on(server)
  server.streams['volume.directory'] = {
    from: ['manager', 'worker'],
    handle: (peer, stream) => served.serve(peer, stream),
  }
  for (const node of [manager, listed, other]) await connectNodes(t, node, server)
  const target = targetAt(path, 'SKEP_NODE=n4')
  const connect = (node: MemoryNode, ownId = node.id, to = target) =>
    on(node, ownId).connect(to, server.id, signal)
  return { manager, listed, other, server, orders, target, on, connect, spoolDirectory }
}

t.test('several repositories on another node share one stream', async (t) => {
  const { listed, server, target, connect } = await start(t)
  const stream = await connect(listed)
  await t.rejects(openStore(target, '..', { stream }).list('etc'), { code: 'invalid-argument' })
  await checkStore(t, (name) => openStore(target, name, { stream }))
  t.equal(await connect(server), undefined, 'the node itself needs no stream')
})

t.test('only a huge pack waits on the disk of the node that has the directory', async (t) => {
  const { listed, target, connect, spoolDirectory } = await start(t)
  const store = openStore(target, 'db', { stream: await connect(listed) })
  const pack = randomBytes(21_000_000)
  await store.write('ordinary', pack.subarray(0, 10_000_000))
  t.notOk(existsSync(spoolDirectory))
  await store.write('huge', pack)
  t.same(readdirSync(spoolDirectory), [])
  t.ok(pack.equals(await store.read('huge')))
})

t.test('an error names the node that has the directory', async (t) => {
  const { manager, connect } = await start(t)
  const target = targetAt(`${scratchDirectory(t)}/missing`, 'SKEP_NODE=n4')
  const store = openStore(target, 'db', { stream: await connect(manager, manager.id, target) })
  await t.rejects(store.write('config', Uint8Array.of(1)), {
    code: 'failed-precondition',
    message: /^on n4, the backup directory .* does not exist/,
  })
})

t.test('a worker may use only the directories for which it is listed', async (t) => {
  const { manager, listed, other, orders, target, connect } = await start(t)
  await t.rejects(connect(other), refusal)
  await t.rejects(connect(other, listed.id), refusal, "a worker cannot use another node's ID")
  await t.rejects(connect(other, manager.id), refusal)
  await t.rejects(
    connect(manager, other.id),
    refusal,
    'a relayed stream has the rights of its origin',
  )
  await t.rejects(
    connect(listed, listed.id, targetAt(scratchDirectory(t), 'SKEP_NODE=n4')),
    refusal,
  )
  const store = openStore(target, 'db', { stream: await connect(listed) })
  orders.directories = []
  await t.rejects(store.list('keys'), refusal, 'an open stream loses its access')
  t.ok(await connect(manager))
})

t.test('only a manager can grant access, and the access ends with the job', async (t) => {
  const { manager, listed, other, server, target, on, connect } = await start(t)
  const access = { target, nodeId: server.id, userId: other.id }
  await t.rejects(
    on(listed).withAccess(access, () => connect(other), signal),
    refusal,
  )
  t.ok(await on(manager).withAccess(access, () => connect(other), signal))
  await waitFor({ what: 'end of the grant' }, () =>
    connect(other).then(
      () => false,
      () => true,
    ),
  )
})
