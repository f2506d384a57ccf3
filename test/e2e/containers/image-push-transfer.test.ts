// Counts the bytes that `agent image push` reads from Docker and sends to a node. The connections
// pass through a relay, which can stop forwarding in the middle of a layer.

import { randomBytes } from 'node:crypto'
import { readdirSync, readlinkSync, writeFileSync } from 'node:fs'
import { connect, createServer, type Socket } from 'node:net'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { run } from '../../../scripts/process.ts'
import { type Agent, agentCommand, startAgent } from '../../support/agent.ts'
import { mustDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import { configOf, digestOf, savedImage } from '../../support/images/image-store.ts'
import { tarOf } from '../../support/images/tar.ts'
import { openLab } from '../../support/lab.ts'
import { releasedCommand, releasedSkipReason, selectReleases } from '../../support/released.ts'
import { scratchDirectory } from '../../support/scratch.ts'
import { prepareSsh } from '../../support/ssh.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 3 })
t.teardown(() => lab.close())
const engine = await startEngine(lab.host(1))
const builtIn = await startAgent(lab.host(0))
const withDocker = await startAgent(lab.host(1), { engine })
const ssh = prepareSsh(t)
const [program = '', ...programArgs] = agentCommand()
const runPush = (host: string, ...args: readonly string[]) =>
  run(program, [...programArgs, '--host', host, 'image', 'push', ...args], { timeoutMs: 90_000 })
const randomLayer = (sizeBytes: number) => tarOf([{ path: 'a', content: randomBytes(sizeBytes) }])
const idOf = (agent: Agent, name: string) =>
  agent.mustCli('image', 'inspect', '--format', '{{.Id}}', name)

let fileCount = 0

/** Relays a unix socket. It discards the clients' bytes after `passedBytesMax`. */
async function startRelay(t: Test, url: string) {
  const path = join(lab.directory, `relay-${++fileCount}.sock`)
  const clients: Socket[] = []
  const upstreams: Socket[] = []
  const relay = { path, clients, sentBytes: 0, receivedBytes: 0, passedBytesMax: Infinity, key: '' }
  const server = createServer((client) => {
    const upstream = connect(url.replace('unix://', ''))
    clients.push(client.on('error', () => undefined))
    upstreams.push(upstream.on('error', () => client.destroy()))
    client.on('data', (bytes: Buffer) => {
      relay.key ||= /\/skep\/pushes\/(\w+)/.exec(bytes.toString('latin1'))?.[1] ?? ''
      if (relay.sentBytes < relay.passedBytesMax) upstream.write(bytes)
      relay.sentBytes += bytes.length
    })
    upstream.pipe(client)
    upstream.on('data', (bytes: Buffer) => {
      relay.receivedBytes += bytes.length
    })
  })
  await new Promise<void>((resolve) => server.listen(path, resolve))
  const closeUpstreams = (): void => {
    for (const socket of upstreams) socket.destroy()
  }
  t.teardown(() => {
    server.close()
    for (const socket of clients) socket.destroy()
    closeUpstreams()
  })
  return Object.assign(relay, { closeUpstreams })
}

function writeImage(name: string, layers: readonly Uint8Array[]): string {
  const path = join(lab.directory, `image-${++fileCount}.tar`)
  writeFileSync(path, savedImage({ layers, names: [name] }))
  return path
}

/** Counts the unlinked archives that the agent holds open. */
function countCopies(agent: Agent): number {
  const directory = `/proc/${agent.pid}/fd`
  return readdirSync(directory).filter((fd) => {
    try {
      return readlinkSync(join(directory, fd)).endsWith('/archive (deleted)')
    } catch {
      // The descriptor has been closed meanwhile.
      return false
    }
  }).length
}

/** Starts a push, and waits until the node has `keptBytes` of it and the relay passes no more. */
async function stallPush(
  t: Test,
  agent: Agent,
  { prefix, path, keptBytes }: { prefix: string; path: string; keptBytes: number },
) {
  const relay = await startRelay(t, agent.url)
  relay.passedBytesMax = keptBytes + 500_000
  const ended = runPush(`${prefix}${relay.path}`, '-i', path)
  await waitFor({ what: 'the first bytes on the node', timeoutMs: 60_000 }, async () => {
    if (relay.key === '') return false
    const { Size } = Object(await agent.json({ path: `/skep/pushes/${relay.key}` }))
    return Size >= keptBytes
  })
  return { relay, ended }
}

const cases = [
  { agent: builtIn, prefix: ssh.url, what: 'over SSH to the built-in runtime' },
  { agent: withDocker, prefix: 'unix://', what: 'to a node with Docker' },
]
for (const { agent, prefix, what } of cases) {
  await t.test(`a push ${what} resumes within a layer`, async (t) => {
    const layers = [randomLayer(8_000_000)]
    const path = writeImage('cut:1', layers)
    const { relay, ended } = await stallPush(t, agent, { prefix, path, keptBytes: 5_000_000 })
    // Over SSH, the node does not learn that the connection is broken.
    if (prefix === ssh.url) process.kill(Number(ssh.servers().at(-1)), 'SIGKILL')
    else relay.closeUpstreams()
    for (const socket of relay.clients) socket.destroy()
    t.match(await ended, { code: 1, stderr: /run the command again to resume/ })
    t.equal(countCopies(agent), 1)

    Object.assign(relay, { sentBytes: 0, passedBytesMax: Infinity })
    const { stdout, stderr } = await runPush(`${prefix}${relay.path}`, '-i', path)
    t.equal(stderr, '')
    t.match(stdout, /: Resuming after [56] MB\n.*: Pushing 8\.0 MB of 8\.0 MB to n\d.*: Pushed\n/s)
    t.ok(relay.sentBytes < 3_100_000, `${relay.sentBytes} bytes were sent again`)
    t.equal(await idOf(agent, 'cut:1'), digestOf(configOf(layers)))
    await waitFor({ what: 'the removal of the copy', timeoutMs: 20_000 }, async () => {
      return countCopies(agent) === 0
    })
  })
}

await t.test('a node keeps four interrupted pushes, and checks the offset', async (t) => {
  const keys = ['1', '2', '3', '4', '5'].map((digit) => digit.repeat(64))
  const sizeOf = async (key = '') =>
    Object(await builtIn.json({ path: `/skep/pushes/${key}` })).Size
  for (const key of keys) {
    const socket = connect(builtIn.url.replace('unix://', '')).on('error', () => undefined)
    t.teardown(() => socket.destroy())
    socket.write(`POST /skep/pushes/${key} HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nabc`)
    await waitFor({ what: 'a copy', timeoutMs: 20_000 }, async () => (await sizeOf(key)) === 3)
    socket.destroy()
  }
  t.same(await Promise.all(keys.map(sizeOf)), [0, 3, 3, 3, 3])
  t.equal(countCopies(builtIn), 4)
  const post = (query: string, body?: unknown) =>
    builtIn.request({ method: 'POST', path: `/skep/pushes/${keys[1]}?${query}`, body })
  t.match(await post('offset=4'), { status: 409, body: /after 4 bytes, because the node has 3/ })
  t.match(await post('offset=-1'), { status: 400 })
  t.match(await post('zstd=1', 'plain text'), { body: /truncated or damaged/ })
  t.match(await post('offset=0', 'plain text'), { body: /cannot read an image/ })
  t.equal(await sizeOf(keys[1]), 0, 'a rejected archive is not kept')
})

await t.test('only the missing layers are read from Docker', async (t) => {
  const base = tarOf([{ path: 'base', content: new Uint8Array(34_000_000) }])
  const relay = await startRelay(t, engine.url)
  const from = ['--from', `unix://${relay.path}`]
  const build = async (name: string) => {
    const layers = [base, randomLayer(100_000)]
    await mustDocker({ host: engine.url, input: savedImage({ layers, names: [name] }) }, 'load')
    return digestOf(configOf(layers))
  }
  const pushBesideEngine = async (name: string, id: string) => {
    relay.receivedBytes = 0
    const words = ['--host', builtIn.url, 'image', 'push', ...from, name]
    t.match(await engine.host.run([...agentCommand(), ...words], 90_000), { code: 0, stderr: /^$/ })
    t.equal(await idOf(builtIn, name), id)
    return relay.receivedBytes
  }
  t.ok((await pushBesideEngine('web:1', await build('web:1'))) > 34_000_000, 'the first push saves')
  const id = await build('web:2')
  t.ok((await pushBesideEngine('web:2', id)) < 1_000_000, 'the second push does not')
  await builtIn.mustCli('image', 'rm', 'web:2')
  t.ok((await pushBesideEngine('web:2', id)) < 1_000_000, 'a layer can be fetched again')
  t.match(await engine.json({ path: `/images/${id}/json` }), { Id: id })
  const names = await mustDocker({ host: engine.url }, 'image', 'ls', '--digests')
  t.notMatch(names, /skep-push/)

  const layers = [base, randomLayer(1_000)]
  await mustDocker({ host: engine.url, input: savedImage({ layers, names: [] }) }, 'load')
  const untagged = digestOf(configOf(layers))
  const byId = ['--host', builtIn.url, 'image', 'push', ...from, untagged.slice(0, 19)]
  await engine.host.run([...agentCommand(), ...byId], 90_000)
  const kept = await engine.request({ path: `/images/${untagged}/json` })
  t.equal(kept.status, 200, 'an image without a name is not deleted')

  // In this network namespace, the engine cannot reach the command.
  const words = ['--host', builtIn.url, 'image', 'push', ...from, 'web:3']
  const third = await build('web:3')
  t.match(await builtIn.host.run([...agentCommand(), ...words], 90_000), { code: 0 })
  t.equal(await idOf(builtIn, 'web:3'), third)
})

await t.test('Docker compresses the layers during the first push, not later', async (t) => {
  const base = tarOf([{ path: 'unseen', content: new Uint8Array(34_000_000) }])
  const push = async (name: string, host: string) => {
    const input = savedImage({ layers: [base, randomLayer(1_000)], names: [name] })
    await mustDocker({ host: engine.url, input }, 'load')
    const words = ['--host', host, 'image', 'push', '--from', engine.url, name]
    return engine.host.run([...agentCommand(), ...words], 90_000)
  }
  // The preparation ends with the transfer, so the transfer is stalled until Docker has finished.
  const relay = await startRelay(t, builtIn.url)
  relay.passedBytesMax = 1_000_000
  const since = `${Date.now() / 1000}`
  const first = push('app:1', `unix://${relay.path}`)
  await waitFor({ what: 'end of the preparation', timeoutMs: 60_000 }, async () => {
    const period = ['--since', since, '--until', `${Date.now() / 1000}`]
    return (await mustDocker({ host: engine.url }, 'events', ...period)).includes('image untag')
  })
  for (const socket of relay.clients) socket.destroy()
  relay.closeUpstreams()
  await first
  await builtIn.mustCli('image', 'push', '-i', writeImage('app:0', [base]))
  const { code, stdout } = await push('app:2', builtIn.url)
  t.equal(code, 0)
  t.equal(new Set(stdout.match(/\w+: Reading from Docker/g)).size, 1, 'only the new layer is read')
})

for (const release of selectReleases('521d9f5')) {
  const skip = (await releasedSkipReason(release)) ?? false
  await t.test('a released agent and plain Docker accept a push', { skip }, async (t) => {
    const command = await releasedCommand(scratchDirectory(t), release)
    const released = await startAgent(lab.host(2), { command })
    for (const url of [released.url, engine.url]) {
      const layers = [randomLayer(1_000)]
      const before = ssh.countLogins()
      const pushed = await runPush(
        url.replace('unix://', ssh.url),
        '-i',
        writeImage('old:1', layers),
      )
      t.match(pushed, { code: 0, stdout: `id: ${digestOf(configOf(layers))}` })
      t.equal(ssh.countLogins() - before, 1, 'logins')
    }
    await released.stop()
  })
}
