// Tests what a compromised worker can do, with one test for each row of the table in
// docs/security.md. A manager and an honest worker run the real agent. The third node is a test
// worker that sends arbitrary reports and runs no containers.

import t from 'tap'
import { CodedError } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import type { Task, TaskStatus } from '../../../core/object/task.ts'
import { type Agent, startAgent } from '../../support/agent.ts'
import { mustDocker } from '../../support/docker-cli.ts'
import { importImage, shellImage, webImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { startTestWorker } from '../../support/test-worker.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 3 })
t.teardown(() => lab.close())
const hosts = [lab.host(0), lab.host(1)] as const
const [manager, worker] = (await Promise.all(hosts.map((host) => startAgent(host)))) as [
  Agent,
  Agent,
]
for (const agent of [manager, worker]) {
  for (const image of [shellImage(), webImage('1.0'), shellImage('skep/private')]) {
    await importImage(agent, image)
  }
}
await manager.mustCli('init')
const token = await manager.mustCli('token', 'worker', '-q')
await worker.mustCli('join', token)
const stolen = await startTestWorker(lab.host(2), token)
t.teardown(() => stolen.close())
const { nodeId } = await stolen.look()
await stolen.open()

interface Listed {
  readonly ID: string
  readonly NodeID: string
  readonly Status: {
    readonly State: string
    readonly Timestamp: string
    readonly ContainerStatus?: { readonly ContainerID: string }
  }
}

async function tasksOf(service: string): Promise<readonly Listed[]> {
  const filters = encodeURIComponent(JSON.stringify({ service: [service] }))
  return (await manager.json({ path: `/tasks?filters=${filters}` })) as readonly Listed[]
}

/** Waits until the service runs on the given honest agent, and returns the container's ID. */
async function containerOf(service: string, agent: Agent): Promise<string> {
  const own = (await agent.json({ path: '/info' })) as {
    readonly Swarm: { readonly NodeID: string }
  }
  return await waitFor(
    { what: `${service} on ${agent.host.name}`, timeoutMs: 60_000 },
    async () => {
      const task = (await tasksOf(service)).find(({ NodeID }) => NodeID === own.Swarm.NodeID)
      return task?.Status.State === 'running' ? task.Status.ContainerStatus?.ContainerID : undefined
    },
  )
}

/** Waits for a task of the service to be assigned to the compromised worker, and returns it. */
async function ownTask(service: string): Promise<Task> {
  return await waitFor({ what: `${service} on the stolen worker`, timeoutMs: 60_000 }, async () => {
    return (await stolen.look()).tasks.find(({ serviceName }) => serviceName === service)
  })
}

/**
 * Reports the task as running, with extra status fields, and waits until the managers have stored
 * the report.
 */
async function claim(task: Task, more: Partial<TaskStatus> = {}): Promise<Listed> {
  const message = `started ${claims++}`
  const status: TaskStatus = { state: 'running', atMs: Date.now(), message, ...more }
  await stolen.report({ id: task.id, status })
  return await waitFor({ what: 'stored status report', timeoutMs: 20_000 }, async () => {
    const all = (await manager.json({ path: `/tasks/${task.id}` })) as Listed & {
      readonly Status: { readonly Message?: string }
    }
    return all.Status.Message === message ? all : undefined
  })
}
let claims = 0

async function inside(container: string, ...command: readonly string[]): Promise<string> {
  return await mustDocker({ host: manager.url }, 'exec', container, ...command)
}

const create = ['service', 'create', '--detach', '--name'] as const
await manager.mustCli('network', 'create', '--driver', 'overlay', '--attachable', 'open')
const mode = ['--mode', 'global', '--network', 'open'] as const
await manager.mustCli(...create, 'web', ...mode, '-p', '8080:8080', 'nigelpoulton/ddd-web:1.0')
const ids = { here: await containerOf('web', manager), there: await containerOf('web', worker) }

t.test(
  'a malformed node description neither crashes an agent nor prevents it from starting',
  async (t) => {
    const addresses = ['x]y:z', '0.0.0.0', '127.0.0.1', '\x1b[2J', lab.host(2).address]
    await stolen.open({
      description: {
        hostname: 'w\x1b[2J\r1',
        network: { addresses, routes: [], port: 2377, hasAes: true, missing: [] },
      },
    })
    await claim(await ownTask('web'))
    for (const { address } of hosts) {
      t.match(await lab.host(2).fetch(`http://${address}:8080/`), 'ddd-web')
    }
    t.match(await manager.mustCli('node', 'ls', '--format', '{{.Hostname}}'), /^w \[2J 1$/m)
    await worker.restart()
    // SIGTERM closes the ports, and the next agent opens its API before it has listed its containers.
    const page = await waitFor({ what: 'page of the restarted worker', timeoutMs: 60_000 }, () =>
      hosts[0].fetch(`http://${hosts[1].address}:8080/`),
    )
    t.match(page, 'ddd-web')
    t.notMatch(manager.log() + worker.log(), /agent\.(fatal|failed)/)
  },
)

t.test(
  'a compromised worker gets only the secrets of its tasks, but can attract tasks by engine labels',
  async (t) => {
    for (const name of ['drawn', 'kept']) {
      const path = '/secrets/create'
      const body = { Name: name, Data: Buffer.from(name).toString('base64') }
      await manager.json({ method: 'POST', path, body })
    }
    await manager.mustCli('node', 'update', '--label-add', 'zone=safe', hosts[1].name)
    const engine = { version: '1', labels: { zone: 'safe' }, plugins: [] }
    await stolen.open({ description: { engine } })
    const constrained = (key: string, name: string): Promise<string> =>
      manager.mustCli(
        ...[...create, name, '--constraint', `${key}.labels.zone==safe`, '--secret', name],
        'skep/shell:1',
      )
    await constrained('engine', 'drawn')
    await constrained('node', 'kept')
    await ownTask('drawn')
    await containerOf('kept', worker)
    const { files, tasks } = await stolen.look()
    t.strictSame(
      files.map(({ data }) => Buffer.from(data).toString()),
      ['drawn'],
    )
    t.notOk(tasks.some(({ serviceName }) => serviceName === 'kept'))
  },
)

t.test(
  'a compromised worker cannot get a manager certificate, which joining nodes would trust',
  async (t) => {
    const key = new Uint8Array(32).fill(7)
    const address = `${lab.host(2).address}:2377`
    const welcome = await stolen.open({ manager: { key, address }, tableIndex: 1 })
    t.match(welcome, { heartbeatMs: Number })
    t.notOk(Object.hasOwn(welcome as object, 'managerCertificate'))
    const keys = { worker: key, manager: key }
    await t.rejects(stolen.ask('node.certify', { keys }), { code: 'permission-denied' })
  },
)

t.test(
  'a compromised worker cannot take over the MAC address, container or DNS name of another task',
  async (t) => {
    const mac = await inside(ids.there, 'cat', '/sys/class/net/eth0/address')
    const [address = ''] = (await inside(ids.there, 'hostname', '-i')).split(' ')
    const ping = (): Promise<string> => inside(ids.here, 'ping', '-c', '2', '-w', '5', address)
    await waitFor({ what: 'a path between the two tasks', timeoutMs: 60_000 }, () =>
      ping().then(
        (said) => said.includes(' 0% packet loss'),
        () => false,
      ),
    )
    const task = await ownTask('web')
    const networkId = task.networks[0]?.networkId
    if (networkId === undefined) throw new Error('its task is on no network')
    for (const each of [mac, 'zz']) {
      const listed = await claim(task, {
        atMs: 8e15,
        endpoints: [{ networkId, mac: each, addresses: [] }],
        container: { id: ids.there, pid: 1, exitCode: 0 },
      })
      t.ok(Math.abs(Date.parse(listed.Status.Timestamp) - Date.now()) < 60_000)
      t.match(
        await ping(),
        ' 0% packet loss',
        `traffic passes while the worker claims the MAC address ${each}`,
      )
    }
    const name = await inside(ids.there, 'hostname')
    t.equal(
      await inside(ids.there.slice(0, 12), 'hostname'),
      name,
      'exec reaches the node that really runs the container',
    )
    const vip = await inside(ids.here, 'nslookup', 'web')
    await manager.mustCli('network', 'create', '--driver', 'overlay', 'closed')
    const attach = (network: string): Promise<unknown> => {
      const aliases = ['web', 'cache.example']
      return stolen.ask('network.attach', {
        network,
        containerId: 'c',
        name: '',
        aliases,
        wanted: [],
      })
    }
    await t.rejects(attach('closed'), { code: 'permission-denied' })
    const { addresses } = (await attach('open')) as { readonly addresses: readonly string[] }
    const [taken = ''] = addresses[0]?.split('/') ?? []
    await waitFor({ what: 'alias that no service uses', timeoutMs: 20_000 }, async () => {
      return (await inside(ids.here, 'nslookup', 'cache.example').catch(() => '')).includes(taken)
    })
    t.equal(await inside(ids.here, 'nslookup', 'web'), vip)
    const [own = ''] = task.networks[0]?.addresses[0]?.split('/') ?? []
    // The stolen worker has no data plane, so tasks.web omits its task after a few seconds.
    t.match(
      await inside(ids.here, 'nslookup', `web.${nodeId}`),
      own,
      "the address of the worker's own task is resolved",
    )
    await manager.mustCli(...create, 'late', '--network', 'open', '--replicas', '2', 'skep/shell:1')
    await waitFor({ what: 'new tasks on the network', timeoutMs: 60_000 }, async () => {
      const list = await tasksOf('late')
      return list.some(({ NodeID, Status }) => NodeID !== nodeId && Status.State === 'running')
    })
  },
)

t.test(
  'the routes that a compromised worker reports do not prevent the creation of networks',
  async (t) => {
    const all = ['10.0.0.0/8', '172.16.0.0/12', '192.168.0.0/16']
    const routes = all.map((destination) => ({ destination, interface: 'lan0' }))
    const network = { addresses: [], routes, port: 2377, hasAes: true, missing: [] }
    await stolen.open({ description: { network } })
    const make = ['network', 'create', '--driver', 'overlay'] as const
    await manager.mustCli(...make, 'more')
    await manager.mustCli(...make, '--subnet', '10.77.0.0/24', 'own')
    t.match(await manager.mustCli('network', 'ls', '--format', '{{.Name}}'), /^own$/m)
    await stolen.open()
  },
)

t.test(
  'a compromised worker can fetch only the images of its tasks, but can claim any client address',
  async (t) => {
    const task = await ownTask('web')
    const [id, other] = await Promise.all(
      [manager, worker].map(async (agent) => {
        const info = (await agent.json({ path: '/info' })) as { Swarm: { NodeID: NodeId } }
        return info.Swarm.NodeID
      }),
    )
    for (const [to, host] of [
      [id, hosts[0]],
      [other, hosts[1]],
    ] as const) {
      const place = { nodeId: to ?? nodeId, address: `${host.address}:2377` }
      const fetch = (image: string) => stolen.stream(place, 'image.fetch', { image, layers: [] })
      t.equal((await fetch(task.spec.container.image))?.[0], 1)
      await t.rejects(fetch('skep/private:1'), { code: 'permission-denied' }, host.name)
    }
    const place = { nodeId: other ?? nodeId, address: `${hosts[1].address}:2377` }
    const [there] = (await tasksOf('web')).filter(({ NodeID }) => NodeID === other)
    const visit = (address: string) =>
      stolen.stream(place, 'mesh.connect', {
        taskId: there?.ID,
        port: 8080,
        client: { address, port: 7 },
      })
    t.equal((await visit('203.0.113.7'))?.[0], 0, 'the task has responded')
    await t.rejects(visit('0.0.0.0'), { code: 'bad-request' })
    await t.rejects(visit('203.0.113.7\r\n'), { code: 'bad-request' })
  },
)

t.test(
  'no node accepts the clients of an untrusted worker, directly or through a manager',
  async (t) => {
    const [here, there] = await Promise.all(
      [manager, worker].map(async (agent) => {
        const { NodeID } = (await agent.json({ path: '/info' })).Swarm
        const task = (await tasksOf('web')).find(
          (each) => each.NodeID === NodeID && each.Status.State === 'running',
        )
        const header = { taskId: task.ID, port: 8080, client: { address: '203.0.113.7', port: 7 } }
        return { place: { nodeId: NodeID, address: `${agent.host.address}:2377` }, header }
      }),
    )
    const relayed = { nodeId: there.place.nodeId, kind: 'mesh.connect', header: there.header }
    const tryAll = () =>
      Promise.all(
        [
          stolen.stream(here.place, 'mesh.connect', here.header),
          stolen.stream(there.place, 'mesh.connect', there.header),
          stolen.stream(here.place, 'stream.relay', relayed),
        ].map((opening) =>
          opening.then(
            () => 'connected',
            ({ code }) => code,
          ),
        ),
      )
    t.same(await tryAll(), Array(3).fill('connected'))
    await manager.mustCli('swarm', 'update', '--trusted-nodes', `node.id!=${nodeId}`)
    await waitFor({ what: 'the refusals', timeoutMs: 30_000 }, async () =>
      (await tryAll()).every((code) => code === 'permission-denied'),
    )
    t.match(await lab.host(2).fetch(`http://${hosts[1].address}:8080/`), 'ddd-web')
    await manager.mustCli('swarm', 'update', '--trusted-nodes', 'all')
  },
)

t.test(
  'a removed worker is rejected immediately, and its tasks no longer count as running',
  async (t) => {
    const { stderr } = await manager.cli('node', 'rm', '--force', nodeId)
    t.same(stderr.match(/The secret \w+/g), ['The secret drawn'], 'the list has what it received')
    await t.rejects(stolen.open(), CodedError)
    await waitFor(
      { what: 'end of the tasks of the removed worker', timeoutMs: 30_000 },
      async () => {
        const all = (await manager.json({ path: '/tasks' })) as readonly Listed[]
        return all.every(({ NodeID, Status }) => NodeID !== nodeId || Status.State !== 'running')
      },
    )
    t.match(await inside(ids.here, 'nslookup', 'tasks.web'), 'Address')
  },
)
