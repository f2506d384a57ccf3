// Runs the same checks on each Docker Engine release in scripts/lab/engines.ts. The checks cover
// the areas in which releases differ: the bridge networks beneath overlays, the two image stores,
// firewall rules, and fields that an older API omits or ignores.
//
//   n1   manager with the classic image store and user namespace remapping
//   n2   worker with the containerd image store, if the engine supports it

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { type EngineRelease, engineRoot, engines } from '../../../scripts/lab/engines.ts'
import { type Agent, startAgent } from '../../support/agent.ts'
import { mustDocker } from '../../support/docker-cli.ts'
import { type Engine, startEngine } from '../../support/engine.ts'
import { imageArchive, importImage, shellImage, webImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { selectVariants } from '../../support/variants.ts'
import { checkVolumePrune } from '../../support/volume-prune.ts'
import { waitFor } from '../../support/wait.ts'

const shell = 'skep/shell:1'
const web = 'nigelpoulton/ddd-web:1.0'

/** Default bridge options, each of which would break an overlay network that inherited it. */
const otherDefaults = {
  'com.docker.network.bridge.enable_icc': 'false',
  'com.docker.network.bridge.host_binding_ipv4': '127.0.0.1',
  'com.docker.network.container_iface_prefix': 'lan',
}

interface Node {
  readonly agent: Agent
  readonly engine: Engine
}

interface Stage {
  readonly manager: Node
  readonly worker: Node
  /** The engine's API version. */
  readonly api: number
}

async function openStage(t: Test, { release, version = '' }: EngineRelease): Promise<Stage> {
  const lab = await openLab({ hosts: 2, root: await engineRoot(release) })
  t.teardown(() => lab.close())
  const isNew = !version.startsWith('20.')
  const defaults = isNew ? { 'default-network-opts': { bridge: otherDefaults } } : {}
  const stores = isNew
    ? [{ 'userns-remap': 'default' }, { features: { 'containerd-snapshotter': true } }]
    : [{}, {}]
  const [manager, worker] = await Promise.all(
    stores.map(async (store, place) => {
      const engine = await startEngine(lab.host(place), { config: { ...defaults, ...store } })
      await importImage(engine, shellImage())
      return { engine, agent: await startAgent(lab.host(place), { engine }) }
    }),
  )
  if (manager === undefined || worker === undefined) throw new Error('the lab has no two hosts')
  await importImage(manager.engine, webImage('1.0'))
  await manager.agent.mustCli('init')
  await worker.agent.mustCli('join', await manager.agent.mustCli('token', 'worker', '-q'))
  const said = (await manager.engine.json({ path: '/version' })) as Record<string, string>
  t.match(said['Version'], new RegExp(`^${version.replaceAll('.', '\\.')}`))
  t.comment(`engine ${said['Version']}, API ${said['ApiVersion']}`)
  return { manager, worker, api: Number(said['ApiVersion']?.split('.')[1]) }
}

function must({ agent }: Node, ...args: readonly string[]): Promise<string> {
  return mustDocker({ host: agent.url }, ...args)
}

/** Waits until a container of the service runs on the node, and returns the container's ID. */
async function containerOf(stage: Stage, node: Node, service: string): Promise<string> {
  const describe = (): Promise<string> =>
    must(stage.manager, 'service', 'ps', '--no-trunc', service)
  const filter = `label=com.docker.swarm.service.name=${service}`
  return await waitFor(
    { what: `container of ${service}`, timeoutMs: 60_000, describe },
    async () => (await must(node, 'ps', '--quiet', '--filter', filter)).split('\n')[0] || undefined,
  )
}

async function checkOverlay(t: Test, stage: Stage): Promise<void> {
  const { manager, worker } = stage
  const make = ['network', 'create', '--driver', 'overlay', '--attachable', '--ipv6']
  await must(manager, ...make, '--subnet', '10.20.0.0/24', '--subnet', 'fd20::/64', 'net')
  const create = ['service', 'create', '--detach', '--network', 'net', '--mode', 'global', '--name']
  const port = 'mode=host,published=8090,target=8080'
  await must(manager, ...create, 'web', '--publish', '8080:8080', '--publish', port, web)
  const secret = join(manager.agent.host.directory, 'word')
  writeFileSync(secret, 'open sesame')
  await must(manager, 'secret', 'create', 'word', secret)
  await must(manager, ...create, 'asker', '--secret', 'source=word,mode=0400', shell)
  for (const node of [manager, worker]) {
    const server = await containerOf(stage, node, 'web')
    const format =
      '{{with .NetworkSettings.Networks.net}}{{.IPAddress}} {{.GlobalIPv6Address}}{{end}}'
    const [ip4 = '', ip6 = ''] = (await must(node, 'inspect', '--format', format, server)).split(
      ' ',
    )
    for (const asking of [manager, worker]) {
      const asker = await containerOf(stage, asking, 'asker')
      for (const host of [ip4, `[${ip6}]`, 'web']) {
        const what = `answer to ${asking.agent.host.name} of ${host} on ${node.agent.host.name}`
        let last = ''
        await waitFor({ what, timeoutMs: 30_000, describe: () => last }, async () => {
          const command = ['exec', asker, 'timeout', '3', 'wget', '-qO-', `http://${host}:8080`]
          last = await must(asking, ...command).catch(String)
          return /version 1.0/.test(last)
        })
      }
    }
  }
  for (const node of [manager, worker]) {
    const asker = await containerOf(stage, node, 'asker')
    t.equal(await must(node, 'exec', asker, 'cat', '/run/secrets/word'), 'open sesame')
  }
  for (const [from, to] of [
    [manager, worker],
    [worker, manager],
  ] as const) {
    for (const published of [8080, 8090]) {
      const page = await from.agent.host.fetch(`http://${to.agent.host.address}:${published}`)
      t.match(page, /version 1.0/, `${published} of ${to.agent.host.name} from outside`)
    }
  }
  await must(manager, 'service', 'rm', 'web', 'asker')
}

/** Returns how often the node has fetched the image from another node. */
function transfers({ agent }: Node, name: string): number {
  const lines = agent
    .log()
    .split('\n')
    .filter((line) => line.includes('image.from-node'))
  return lines.filter((line) => line.includes(name)).length
}

/**
 * Checks that an image on one node runs on the other node in the correct version, and is
 * transferred only once.
 */
async function checkImages(t: Test, stage: Stage): Promise<void> {
  const { manager } = stage
  const build = async (node: Node, name: string, version: string): Promise<string> => {
    const path = join(node.agent.host.directory, 'image.tar')
    const files = [{ path: 'version', content: `${version}\n` }]
    writeFileSync(path, imageArchive({ ...shellImage(), files }))
    const command = "CMD cat /version; trap 'exit 0' TERM; sleep 1000 & wait"
    return await must(node, 'import', '--change', command, path, name)
  }
  const awaitWord = (service: string, word: string, count: number): Promise<boolean> =>
    waitFor(
      {
        what: `${count} times ${word} of ${service}`,
        timeoutMs: 60_000,
        describe: () => must(manager, 'service', 'ps', '--no-trunc', service),
      },
      async () => {
        const log = await must(manager, 'service', 'logs', '--raw', service)
        return log.split('\n').filter((line) => line === word).length === count
      },
    )
  for (const [from, to] of [
    [stage.manager, stage.worker],
    [stage.worker, stage.manager],
  ] as const) {
    const name = `made-on-${from.agent.host.name}`
    const id = await build(from, `${name}:1`, 'old')
    // An image on a manager can be referenced by name, but an image on a worker needs its ID.
    const image = from === manager ? `${name}:1` : `${name}:1@${id}`
    const place = `node.hostname==${to.agent.host.name}`
    await must(
      ...([manager, 'service', 'create', '--detach', '--name', name] as const),
      ...['--constraint', place, image],
    )
    await awaitWord(name, 'old', 1)
    await must(manager, 'service', 'update', '--detach', '--force', name)
    await awaitWord(name, 'old', 2)
    t.equal(transfers(to, name), 1, 'the image was transferred once')
    const next = await build(from, `${name}:1`, 'new')
    const newer = from === manager ? `${name}:1` : `${name}:1@${next}`
    await must(manager, 'service', 'update', '--detach', '--force', '--image', newer, name)
    await awaitWord(name, 'new', 1)
    await must(manager, 'service', 'rm', name)
  }
}

/**
 * Checks that a service pinned to a registry digest runs on a node that cannot reach the registry.
 */
async function checkPinnedImage(t: Test, { manager, worker }: Stage): Promise<void> {
  const { host } = manager.agent
  const layer = join(host.directory, 'layer.tar')
  writeFileSync(layer, imageArchive(shellImage()))
  const program = join(import.meta.dirname, '../../support/programs/registry.program.ts')
  const node = [process.execPath, '--disable-warning=ExperimentalWarning']
  const registry = host.start('registry', [...node, program, layer])
  const wait = { what: 'registry', timeoutMs: 30_000, describe: () => registry.log() }
  const address = await waitFor(wait, () => {
    return /ready (\S+)/.exec(registry.log())?.[1]
  })
  const image = `${address}/shop/web:1`
  await must(manager, 'pull', image)
  const place = ['--constraint', `node.hostname==${worker.agent.host.name}`]
  const create = ['service', 'create', '--detach', '--name', 'pinned', ...place]
  await must(manager, ...create, image, 'sleep', '1000')
  await registry.kill()
  const format = '{{.Spec.TaskTemplate.ContainerSpec.Image}}'
  t.match(await must(manager, 'service', 'inspect', '--format', format, 'pinned'), /@sha256:/)
  await waitFor({ what: 'running task of pinned', timeoutMs: 60_000 }, async () => {
    const words = ['service', 'ps', '--filter', 'desired-state=running', 'pinned']
    return /Running \d|Running (about|less)/i.test(await must(manager, ...words))
  })
  t.equal(transfers(worker, 'shop/web'), 1, 'the image was transferred once')
  await must(manager, 'service', 'rm', 'pinned')
}

/** Checks that requests of API 1.44 clients are handled on an engine of any version. */
async function checkContainers(t: Test, { manager, api }: Stage): Promise<void> {
  const { agent } = manager
  const create = (name: string, body: object) =>
    agent.request({
      method: 'POST',
      path: `/v1.44/containers/create?name=${name}`,
      body: { Image: shell, ...body },
    })
  const names = ['one', 'two', 'net']
  await must(manager, 'network', 'create', 'one')
  await must(manager, 'network', 'create', 'two')
  const again = await agent.request({
    method: 'POST',
    path: '/v1.44/networks/create',
    body: { Name: 'one' },
  })
  t.equal(again.status, 409, 'a duplicate network name is rejected')

  const settings = Object.fromEntries(names.map((name) => [name, {}]))
  const many = await create('many', { NetworkingConfig: { EndpointsConfig: settings } })
  t.equal(many.status, 201, many.body)
  await must(manager, 'start', 'many')
  const format = '{{range .NetworkSettings.Networks}}{{.IPAddress}} {{end}}'
  const addresses = await must(manager, 'inspect', '--format', format, 'many')
  t.equal(addresses.split(' ').filter((address) => address !== '').length, 3, addresses)
  t.equal(await must(manager, 'exec', 'many', 'echo', 'inside'), 'inside')

  const lost = { EndpointsConfig: { one: {}, nowhere: {} } }
  const half = await create('half', { HostConfig: { NetworkMode: 'one' }, NetworkingConfig: lost })
  if (half.status === 201) await must(manager, 'rm', 'half')
  else t.match(await must(manager, 'ps', '-a', '--format', '{{.Names}}'), /^(?!.*half)/s)

  const guard = { Type: 'bind', Source: '/srv', Target: '/srv', ReadOnly: true }
  const guarded = await create('guarded', {
    HostConfig: { Mounts: [{ ...guard, BindOptions: { ReadOnlyForceRecursive: true } }] },
  })
  if (api >= 44) t.equal(guarded.status, 201, guarded.body)
  else t.match(guarded.body, /BindOptions.ReadOnlyForceRecursive needs API 1.44/)

  await must(manager, 'rm', '--force', 'many')
  const past = ['--since', '10m', '--until', '0s', '--format', '{{.Action}}']
  await waitFor({ what: 'create, start, die and destroy events', timeoutMs: 10_000 }, async () => {
    const actions = await must(manager, 'events', '--filter', 'container=many', ...past)
    return ['create', 'start', 'die', 'destroy'].every((one) => actions.split('\n').includes(one))
  })
}

// The other end-to-end tests use this machine's engine, and trixie's has both image stores.
const usual = engines.filter(({ release }) => release === 'trixie')
for (const engine of selectVariants(engines, usual)) {
  await t.test(`the agent works with the Docker Engine of Debian ${engine.release}`, async (t) => {
    const stage = await openStage(t, engine)
    await t.test('overlay networks, secrets and published ports work', (t) =>
      checkOverlay(t, stage),
    )
    await t.test(
      'containers join several networks, honor mount restrictions and emit events',
      (t) => checkContainers(t, stage),
    )
    await t.test('images are transferred between nodes', (t) => checkImages(t, stage))
    await t.test('an image that is pinned to its digest runs without the registry', (t) =>
      checkPinnedImage(t, stage),
    )
    await t.test('volume prune removes only the expected volumes', (t) =>
      checkVolumePrune(t, { socket: stage.manager.agent.socket, image: shell }),
    )
  })
}
