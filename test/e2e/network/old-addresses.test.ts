// Docker Engine reuses the address of an exited container for the next container, and may report
// the exit late or never. A published port must forward to that address only while the task's
// container is running.

import { connect, createServer, type Socket } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { startAgent } from '../../support/agent.ts'
import { mustDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, webImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { web1, web2 } from '../support/one-node.ts'

const lab = await openLab({ hosts: 1 })
const host = lab.host(0)
const engine = await startEngine(host)
for (const version of ['1.0', '2.0'] as const) await importImage(engine, webImage(version))

/**
 * The agent reaches Docker Engine through a relay, which delays the engine's responses until this
 * promise resolves.
 */
let held: Promise<void> = Promise.resolve()
const relay = createServer((near: Socket) => {
  const far = connect(engine.socket)
  for (const end of [near, far]) end.on('error', () => undefined)
  near.on('close', () => far.destroy()).pipe(far)
  far.on('data', (bytes) => void held.then(() => near.write(bytes)))
  far.on('close', () => void held.then(() => near.end()))
}).listen(join(host.directory, 'relay.sock'))
t.teardown(async () => {
  relay.close()
  await lab.close()
})

const agent = await startAgent(host, { flags: ['--docker-host', `unix://${relay.address()}`] })
await agent.mustCli('init')
await agent.mustCli(
  ...['service', 'create', '--detach', '--name', 'web', '--publish', '8080:8080'],
  ...['--restart-delay', '100ms', '--stop-grace-period', '1s', web1],
)

function docker(...args: readonly string[]): Promise<string> {
  return mustDocker({ host: engine.url }, ...args)
}

async function pageOf(address: string): Promise<string> {
  return (await host.run(['curl', '-s', '-m', '2', `http://${address}:8080/`])).stdout
}

function awaitPage(address: string, version: string): Promise<boolean> {
  const wait = { what: `page ${version}`, timeoutMs: 60_000, describe: () => agent.log() }
  return waitFor(wait, async () => (await pageOf(address)).includes(`version ${version}`))
}

function addressOf(id: string): Promise<string> {
  return docker('inspect', '--format', '{{.NetworkSettings.Networks.bridge.IPAddress}}', id)
}

/**
 * Runs `act` on the task's container, and hides all engine responses from the agent until `act` has
 * finished.
 */
async function unheard(act: (id: string, address: string) => Promise<void>): Promise<void> {
  await awaitPage(host.address, '1.0')
  const id = await docker('ps', '--quiet', '--filter', 'name=^web')
  const { promise, resolve } = Promise.withResolvers<void>()
  held = promise
  await act(id, await addressOf(id)).finally(resolve)
  await awaitPage(host.address, '1.0')
}

/** Starts unrelated containers until one of them gets the address. */
async function giveAway(address: string): Promise<void> {
  await waitFor({ what: `an unrelated container at ${address}`, timeoutMs: 60_000 }, async () => {
    const id = await docker('run', '--detach', '--stop-timeout', '1', web2)
    return (await addressOf(id)) === address
  })
  await awaitPage(address, '2.0')
}

t.test(
  'a task serves while the engine is down, and no other container gets its traffic afterwards',
  (t) =>
    unheard(async (_id, address) => {
      await engine.kill()
      t.match(await pageOf(host.address), 'version 1.0')
      await engine.start()
      await giveAway(address)
      t.equal(await pageOf(host.address), '')
    }),
)

t.test('no other container gets traffic while the exit event is delayed', (t) =>
  unheard(async (id, address) => {
    await docker('kill', id)
    await giveAway(address)
    t.equal(await pageOf(host.address), '')
  }),
)

t.test('a manually restarted container is reached at its new address', (t) =>
  unheard(async (id, address) => {
    await docker('kill', id)
    await giveAway(address)
    await docker('start', id)
    t.not(await addressOf(id), address)
  }),
)

t.test('a task keeps serving after the agent detects that the engine is down', async (t) => {
  const from = agent.log().length
  await engine.kill()
  await waitFor({ what: 'loss', timeoutMs: 30_000 }, () =>
    agent.log().includes('engine.lost', from),
  )
  t.match(await pageOf(host.address), 'version 1.0')
})
