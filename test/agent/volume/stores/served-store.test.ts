// Tests what a worker can do to a backup target that another node serves, for a directory, S3 and SFTP.
// Restic reads the result.

import { execFile } from 'node:child_process'
import { createHash, randomBytes } from 'node:crypto'
import { readFileSync, writeFileSync } from 'node:fs'
import { userInfo } from 'node:os'
import { promisify } from 'node:util'
import t, { type Test } from 'tap'
import { systemClock } from '../../../../agent/base/clock.ts'
import { asDuplex } from '../../../../agent/peers/stream-duplex.ts'
import {
  hasRepository,
  locateRepository,
} from '../../../../agent/volume/backups/locate-repository.ts'
import { backUp } from '../../../../agent/volume/restic/backup.ts'
import { BackupDirectories } from '../../../../agent/volume/stores/directory-streams.ts'
import { openStore } from '../../../../agent/volume/stores/open-store.ts'
import { dayMs } from '../../../../core/base/time.ts'
import {
  parseTarget,
  servedPathOf,
  withoutCredentials,
} from '../../../../core/object/volume/backup-target.ts'
import { s3Credentials, s3Error, startS3Server } from '../../../support/backups/s3-server.ts'
import { fc } from '../../../support/fast-check.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { firstSeed as seed } from '../../../support/seeds.ts'
import { prepareSsh } from '../../../support/ssh.ts'
import { connectNodes, type MemoryNode, makeMemoryNode } from '../../peers/memory-cluster.ts'
import { expire, keepNothing, listSnapshots, origin } from '../restic/support.ts'

const { signal } = new AbortController()
const denied = { code: 'permission-denied' }
const hashOf = (bytes: Uint8Array) => createHash('sha256').update(bytes).digest('hex')
prepareSsh(t)

const places = {
  'a directory': async (t: Test) => scratchDirectory(t),
  SFTP: async (t: Test) => `sftp://${userInfo().username}@far:22/${scratchDirectory(t)}`,
  S3: async (t: Test) => {
    const server = await startS3Server({ pageKeys: 100 })
    t.teardown(server.close)
    return `s3:${server.origin}/bucket/site`
  },
}

/** The worker `box` may use the repository data@box. The worker `spare` has no orders. */
async function start(t: Test, place: string) {
  const secret = Buffer.from(
    `RESTIC_REPOSITORY=${place}\nRESTIC_PASSWORD=pw\nSKEP_NODE=n4\n${s3Credentials}`,
  )
  const [target, visible] = [secret, withoutCredentials(secret)].map(parseTarget)
  const nodes = [makeMemoryNode(1, 'manager'), ...[2, 3, 4].map((n) => makeMemoryNode(n, 'worker'))]
  const [manager, box, spare, server] = nodes
  const served = {
    path: servedPathOf(target),
    nodeIds: [box.id],
    repositories: { [box.id]: ['data@box'] },
    ...(target.location.type !== 'directory' && { target: secret }),
  }
  const time = { aheadMs: 0 }
  const [onManager, onBox, onSpare, onServer] = nodes.map(
    (node) =>
      new BackupDirectories({
        ownId: node.id,
        spoolDirectory: scratchDirectory(t),
        streams: { open: (id, { kind, header }) => node.peers.openStream(id, kind, header) },
        orders: () => ({ groups: [], directories: [served] }),
        isManager: (id) => id === manager.id,
        clock: { ...systemClock, nowMs: () => Date.now() + time.aheadMs },
      }),
  )
  const serving: Promise<unknown>[] = []
  server.streams['volume.directory'] = {
    from: ['manager', 'worker'],
    handle: (peer, stream) => {
      const done = onServer.serve(peer, stream)
      if (stream.header.userId === undefined) serving.push(done.catch(() => undefined))
      return done
    },
  }
  for (const node of [manager, box, spare]) await connectNodes(t, node, server)
  const accessTo = (store) => ({
    store,
    password: 'pw',
    nodeId: 'a',
    hostname: 'box',
    clock: systemClock,
  })
  /** Runs one job, and waits until the serving node has finished with it. */
  const job = async (node: MemoryNode, work, repository = 'data@box') => {
    const [directories, known] =
      node === manager ? [onManager, target] : [node === box ? onBox : onSpare, visible]
    const stream = await directories.connect(known, server.id, signal)
    try {
      return await work(accessTo(openStore(known, repository, { stream })), { ...known, stream })
    } finally {
      stream.destroy()
      await Promise.all(serving)
    }
  }
  const directory = scratchDirectory(t)
  const save = (access, text: string) => {
    writeFileSync(`${directory}/rows`, text)
    const sources = [{ access, directory, origin, name: 'data' }]
    return backUp({ sources, spoolDirectory: scratchDirectory(t) })
  }
  const restic = async (...args: string[]) => {
    const variables = s3Credentials
      .trim()
      .split('\n')
      .map((line) => line.split('='))
    const env = { ...process.env, ...Object.fromEntries(variables), RESTIC_PASSWORD: 'pw' }
    const words = ['--no-cache', '-r', `${place}/data@box`, ...args]
    return (await promisify(execFile)('restic', words, { env })).stdout
  }
  const grant = (node: MemoryNode, more: object, work) =>
    onManager.withAccess(
      { target, nodeId: server.id, userId: node.id, repositories: ['data@box'], ...more },
      work,
      signal,
    )
  const names = (directory = '') =>
    job(manager, async ({ store }) => (await store.list(directory)).map(({ name }) => name).sort())
  return { manager, box, spare, server, target, time, job, save, restic, grant, names }
}

for (const [kind, open] of Object.entries(places)) {
  t.test(`${kind}: a replacement finds the backups that a lost box has deleted`, async (t) => {
    const { box, spare, time, job, save, restic, grant, names } = await start(t, await open(t))
    await job(box, (access) => save(access, 'monday'))
    await job(box, (access) => save(access, 'tuesday'))
    const before = await names()
    await job(box, (access) => expire({ access, keep: { ...keepNothing, last: 1 } }))
    t.equal((await job(box, listSnapshots)).length, 1, 'the retention takes effect')
    time.aheadMs = 6 * dayMs
    await job(box, async ({ store }) => {
      await store.remove('locks/probe')
      for (const { name } of await store.list('')) await store.remove(name).catch(() => undefined)
    })
    t.same(await job(box, listSnapshots), [])
    const found = await grant(spare, { isOfLostNode: true }, () => job(spare, listSnapshots))
    const after = await names()
    t.same(
      before.filter((name) => !after.includes(name)),
      [],
    )
    t.same(await names('deleted'), [])
    t.equal(await restic('dump', found[0].id, '/data/rows'), 'monday')
    t.match(await restic('check', '--read-data'), 'no errors were found')

    const keep = { ...keepNothing, last: 1 }
    await job(box, (access) => expire({ access, keep }))
    t.ok((await names('deleted')).length >= 3)
    time.aheadMs += 8 * dayMs
    await job(box, (access) => expire({ access, keep }))
    t.same(await names('deleted'), [], 'the space is freed after a week')
    t.equal(await restic('dump', 'latest', '/data/rows'), 'tuesday')
  })

  t.test(`${kind}: a box reaches no other repository`, async (t) => {
    const { manager, box, spare, job, grant } = await start(t, await open(t))
    const text = Buffer.from('x')
    const name = `snapshots/${hashOf(text)}`
    for (const other of ['data@box2', 'other@box', '_cluster', '']) {
      await job(manager, ({ store }) => store.write(name, text), other)
      const tryAll = async ({ store }) => {
        await t.rejects(store.read(name), denied)
        await t.rejects(store.list('snapshots'), denied)
        await t.rejects(store.write(name, text), denied)
        await t.rejects(store.remove(name), denied)
      }
      await job(box, tryAll, other)
      await grant(spare, {}, () => job(spare, tryAll, other))
    }
    await job(box, async ({ store }, place) => {
      await t.rejects(store.read(`../data@box2/${name}`), { code: 'invalid-argument' })
      t.notOk(await hasRepository(place, 'former@box'))
      t.equal(await locateRepository(place, 'data'), 'data')
    })
  })
}

t.test('no requests of a box change or destroy a file of its backups', async (t) => {
  const root = scratchDirectory(t)
  const { box, spare, job, save, grant, names } = await start(t, root)
  await job(box, (access) => save(access, 'monday'))
  const contentsOf = (all: readonly string[]) =>
    all.map((name) => readFileSync(`${root}/data@box/${name}`))
  const files = await names()
  const before = contentsOf(files)
  const other = randomBytes(20)
  const today = new Date().toISOString().slice(0, 10)
  const name = fc.constantFrom(
    ...files,
    ...files.map((each) => `deleted/${today}.${each.replaceAll('/', '.')}`),
    ...files.map((each) => `${each}-tmp-0123456789abcdef`),
    ...['keys', 'index', 'locks', 'deleted'].map((each) => `${each}/${hashOf(other)}`),
    'locks/probe',
    'deleted',
  )
  const request = fc.tuple(name, fc.constantFrom(undefined, other, Buffer.alloc(0), ...before))
  const property = fc.asyncProperty(fc.array(request, { maxLength: 20 }), async (requests) => {
    await job(box, async ({ store }) => {
      for (const [each, bytes] of requests)
        await (bytes ? store.write(each, bytes) : store.remove(each)).catch(() => undefined)
    })
    await grant(spare, { isOfLostNode: true }, async () => undefined)
    return (
      contentsOf(files).every((bytes, at) => bytes.equals(before[at])) &&
      (await names('keys')).length === 1
    )
  })
  await t.resolves(fc.assert(property, { seed, numRuns: 40 }))
})

t.test('only the backup that a user has deleted does not return', async (t) => {
  const { box, spare, job, save, grant } = await start(t, scratchDirectory(t))
  const ids: string[] = []
  for (const day of ['monday', 'tuesday'])
    ids.push((await job(box, (access) => save(access, day)))[0].id)
  await grant(box, { forgottenId: ids[0].slice(0, 8) }, () =>
    job(box, ({ store }) => Promise.all(ids.map((id) => store.remove(`snapshots/${id}`)))),
  )
  const found = await grant(spare, { isOfLostNode: true }, () => job(spare, listSnapshots))
  t.same(
    found.map(({ id }) => id),
    ids.slice(1),
  )
})

t.test('a worker cannot name a server or widen its own access', async (t) => {
  const { box, server, target, job } = await start(t, scratchDirectory(t))
  const elsewhere = { type: 'directory', path: scratchDirectory(t) }
  writeFileSync(`${elsewhere.path}/private`, 'x')
  const header = {
    path: servedPathOf(target),
    fromId: box.id,
    server: elsewhere,
    repositories: [''],
  }
  const stream = await box.peers.openStream(server.id, 'volume.directory', header)
  await stream.read()
  const duplex = asDuplex(stream, new Uint8Array(0))
  await t.rejects(openStore(target, '', { stream: duplex }).read('private'), denied)
  duplex.destroy()
  t.same(await job(box, listSnapshots), [])
})

t.test('an object stays if S3 reports a failed copy with the status 200', async (t) => {
  const s3 = await startS3Server()
  t.teardown(s3.close)
  const { box, job, names } = await start(t, `s3:${s3.origin}/bucket`)
  const text = Buffer.from('x')
  const name = `index/${hashOf(text)}`
  s3.intercept = ({ headers }) => headers['x-amz-copy-source'] && s3Error(200, 'InternalError')
  await job(box, async ({ store }) => {
    await store.write(name, text)
    await t.rejects(store.remove(name), /InternalError/)
  })
  t.same(await names(), [name])
})

t.test('a manager that prunes leaves no deleted snapshot without its data', async (t) => {
  const { manager, box, job, save, restic, names } = await start(t, scratchDirectory(t))
  const [{ id }] = await job(box, (access) => save(access, 'monday'))
  await job(box, (access) => save(access, 'tuesday'))
  await job(box, ({ store }) => store.remove(`snapshots/${id}`))
  await job(manager, (access) => expire({ access, keep: { ...keepNothing, last: 1 } }))
  t.same([await names('deleted'), (await names('snapshots')).length], [[], 1])
  t.match(await restic('check'), 'no errors were found')
})

t.test('a change of the password by restic does not upload a file again', async (t) => {
  const root = scratchDirectory(t)
  const { box, job, save, restic, names } = await start(t, root)
  const text = randomBytes(3_000_001).toString('hex')
  await job(box, (access) => save(access, text))
  writeFileSync(`${root}/password`, 'next')
  await restic('key', 'passwd', '--new-password-file', `${root}/password`)
  const before = await names('data')
  await job(box, (access) => save({ ...access, password: 'next' }, text))
  const added = (await names('data')).filter((name) => !before.includes(name))
  t.ok(added.every((name) => readFileSync(`${root}/data@box/${name}`).length < 10_000))
})
