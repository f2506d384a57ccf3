// Runs the whole daemon in a temporary directory, with a fake engine and without needing root. It
// tests the API outside a cluster, as a manager, after a restart, after a restore, and with an
// unreadable identity file.

import { once } from 'node:events'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import type { IncomingMessage, ServerResponse } from 'node:http'
import { createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { parseDaemonConfig } from '../../../agent/base/config.ts'
import { createRecentLog } from '../../../agent/base/recent-log.ts'
import { HttpClient } from '../../../agent/cli/client/unix-http.ts'
import { type Daemon, startDaemon } from '../../../agent/daemon/daemon.ts'
import { CLONE_NEWNET } from '../../../net/linux/constants.ts'
import { closeNamespace, openOwnNamespace } from '../../../net/linux/namespace.ts'
import { checked, libc } from '../../../net/native/ffi.ts'
import { enterNewNetworkNamespace } from '../../support/runtime.ts'
import { request, requestJson } from '../../support/unix-http.ts'
import { startUpstream } from '../api/upstream.ts'

const directory = mkdtempSync(join(tmpdir(), 'skep-daemon-'))
const stateDirectory = join(directory, 'state')
const socket = join(directory, 'agent.sock')
const engineSocket = join(directory, 'engine.sock')

/** Responds like an engine that has no containers. */
function answer({ url = '' }: IncomingMessage, response: ServerResponse): void {
  if (url.includes('/events')) response.flushHeaders()
  else response.end(url.includes('/info') ? '{"OSType":"linux","NCPU":1,"MemTotal":1}' : '[]')
}

/**
 * Moves the test into its own network namespace, and returns a function that moves it back. As
 * root, the daemon would otherwise change the host's links and rules, which a real agent may depend
 * on.
 */
function leaveHostNetwork(): () => void {
  if (process.getuid?.() !== 0) return () => undefined
  const home = openOwnNamespace()
  enterNewNetworkNamespace()
  return () => {
    checked('back in the network of the host', libc().setns(home, CLONE_NEWNET))
    closeNamespace(home)
  }
}

async function freePort(): Promise<number> {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const address = server.address()
  server.close()
  await once(server, 'close')
  return typeof address === 'object' && address !== null ? address.port : 0
}

async function start(flags: readonly string[]): Promise<Daemon> {
  const config = parseDaemonConfig([
    ...['--state-dir', stateDirectory, '--socket', socket],
    ...['--runtime', 'docker', '--docker-host', engineSocket, ...flags],
  ])
  return await startDaemon({
    config,
    clock: systemClock,
    log: () => undefined,
    recentLog: createRecentLog(),
    onFatal: (error) => t.fail(String(error)),
  })
}

/** Sends a request and returns the status and body as one string. */
async function ask(method: string, path: string, body?: unknown): Promise<string> {
  const { status, body: text } = await request({ socket, method, path, body })
  return `${status} ${text}`.trim()
}

async function localState(): Promise<string> {
  const info = (await requestJson({ socket, path: '/info' })) as {
    readonly Swarm: { readonly LocalNodeState: string }
  }
  return info.Swarm.LocalNodeState
}

interface Backup {
  readonly bytes: Uint8Array
  readonly key: string
}

async function save(): Promise<Backup> {
  const client = new HttpClient({ type: 'unix', path: socket })
  const { headers, body } = await client.send({ method: 'POST', path: '/skep/backup' })
  const chunks: Uint8Array[] = []
  for await (const chunk of body) chunks.push(Uint8Array.from(chunk))
  client.close()
  return { bytes: Buffer.concat(chunks), key: headers['skep-key'] ?? '' }
}

async function restore({ bytes, key }: Backup): Promise<{ status: number; text: string }> {
  const headers = { 'Skep-Key': key, 'Content-Type': 'application/octet-stream' }
  const answer = await request({
    socket,
    method: 'POST',
    path: '/skep/restore',
    body: bytes,
    headers,
  })
  return { status: answer.status, text: answer.body }
}

t.test('the daemon creates, resumes, leaves and restores a cluster', async (t) => {
  const engine = await startUpstream(engineSocket, { answer })
  const returnToHost = leaveHostNetwork()
  const address = `127.0.0.1:${await freePort()}`
  const flags = ['--listen-addr', address, '--advertise-addr', address]
  let daemon = await start(flags)
  let nodeId = ''
  let backup: Backup = { bytes: new Uint8Array(0), key: '' }
  t.teardown(async () => {
    await daemon.close()
    await engine.close()
    returnToHost()
    rmSync(directory, { recursive: true })
  })

  await t.test('outside a cluster, cluster requests are rejected', async (t) => {
    t.equal(await localState(), 'inactive')
    t.match(await ask('GET', '/services'), /^503 .*not a swarm manager/)
    t.match(await ask('POST', '/swarm/leave'), /^503 .*not part of a swarm/)
    t.match(await ask('POST', '/swarm/unlock', { UnlockKey: 'SWMKEY-1-x' }), /^503 /)
  })

  await t.test('an init with an invalid address does not create a cluster', async (t) => {
    const wrong = { ListenAddr: 'no-interface:2377' }
    t.match(await ask('POST', '/swarm/init', wrong), /^400 .*no-interface/)
    t.match(await ask('POST', '/swarm/init', { AdvertiseAddr: '0.0.0.0' }), /^400 .*0\.0\.0\.0/)
    for (const DataPathAddr of ['0.0.0.0', 'no-interface', '127.0.0.1:4789']) {
      const answer = await ask('POST', '/swarm/init', { DataPathAddr })
      t.match(answer, /^400 .*data path address must be .* \(without a port number\)/)
    }
    t.equal(await localState(), 'inactive')
  })

  await t.test('after init the node is a manager, even after a restart', async (t) => {
    const init = (): Promise<string> => ask('POST', '/swarm/init', {})
    const [first = '', second] = (await Promise.all([init(), init()])).sort()
    t.match(first, /^200 "\w{25}"$/)
    t.match(second, /^409 .*in progress/)
    t.match(await ask('POST', '/swarm/init', {}), /^503 .*already part of a swarm/)
    t.equal(await ask('GET', '/services'), '200 []')
    await daemon.close()
    daemon = await start(flags)
    t.equal(await localState(), 'active')
    const [node] = (await requestJson({ socket, path: '/nodes' })) as readonly { ID: string }[]
    t.equal(first, `200 "${node?.ID}"`)
    nodeId = node?.ID ?? ''
  })

  await t.test('a backup gets a newly generated key', async (t) => {
    t.match(await ask('POST', '/configs/create', { Name: 'motd', Data: 'aGk=' }), /^201 /)
    backup = await save()
    t.match(backup.key, /^SWMKEY-1-/)
  })

  await t.test('a node with unreadable state can leave only with force', async (t) => {
    await daemon.close()
    writeFileSync(join(stateDirectory, 'node.state'), 'no state file')
    daemon = await start(flags)
    t.equal(await localState(), 'error')
    t.match(await ask('POST', '/swarm/init', {}), /^503 .*leave --force/)
    t.match(await ask('POST', '/swarm/leave'), /^503 .*leave --force/)
    t.equal(await ask('POST', '/swarm/leave?force=1'), '200')
    t.equal(await localState(), 'inactive')
  })

  await t.test('restoring a backup recreates the saved manager', async (t) => {
    const wrongKey = `SWMKEY-1-${'A'.repeat(43)}`
    t.equal((await restore({ ...backup, key: wrongKey })).status, 400)
    t.equal(await localState(), 'inactive')
    t.match(await restore(backup), { status: 200, text: nodeId })
    t.equal(await localState(), 'active')
    t.match(await ask('GET', '/configs'), /^200 .*"Name":"motd"/)
  })
})
