// Tests that the replicas of a service find each other by hostname before they are healthy, and
// that a slot stays reachable at its address when its task is replaced or moves to another node.

import t from 'tap'
import { waitFor } from '../../support/wait.ts'
import { openBareCluster } from '../support/bare-cluster.ts'
import { web1 } from '../support/one-node.ts'

const cluster = await openBareCluster(t, { managers: 1, workers: 1 })
await cluster.must(0, 'network', 'create', '--driver', 'overlay', 'net')

interface TaskJson {
  readonly ID: string
  readonly Slot: number
  readonly NodeID: string
  readonly NetworksAttachments: readonly { readonly Addresses: readonly string[] }[]
}

/** Creates a service that serves its hostname at `listen`. */
async function create(name: string, listen: string, ...flags: readonly string[]): Promise<void> {
  const script = `mkdir -p /www; hostname > /www/index.html; trap 'exit 0' TERM
    httpd -f -p ${listen} -h /www & wait $!`
  await cluster.must(
    0,
    ...['service', 'create', '--detach', '--no-resolve-image', '--name', name, ...flags],
    ...[web1, 'sh', '-c', script],
  )
}

/** Waits until the tasks that are not in `old` are running, and returns them ordered by slot. */
async function running(name: string, count: number, old: readonly TaskJson[] = []) {
  const tasks = await cluster.awaitRunning(name, count, {
    isSo: (all) => all.every(({ ID }) => !old.some((task) => task.ID === ID)),
  })
  return (tasks as unknown as TaskJson[]).toSorted((a, b) => a.Slot - b.Slot)
}

function addressOf(task: TaskJson | undefined): string {
  return task?.NetworksAttachments[0]?.Addresses[0]?.split('/')[0] ?? ''
}

/** Waits until the client on a node gets this page from the host. */
async function awaitPage(place: number, host: string, page: string): Promise<void> {
  let last = ''
  await waitFor(
    { what: `${page} at ${host}`, timeoutMs: 30_000, describe: () => last },
    async () => {
      last = await inClient(place, `timeout 2 wget -qO- http://${host}/`)
      return last === page
    },
  )
}

async function inClient(place: number, script: string): Promise<string> {
  const id = await cluster.must(place, 'container', 'ls', '-q', '--filter', 'name=client')
  const { stdout, stderr } = await cluster.cli(place, 'container', 'exec', id, 'sh', '-c', script)
  return `${stdout}${stderr}`.trim()
}

const stack = (name: string): string[] => ['--label', `com.docker.stack.namespace=${name}`]
const health = (test: string): string[] => [
  ...['--health-cmd', test, '--health-interval', '300ms', '--health-timeout', '2s'],
  ...['--health-start-period', '2m'],
]

await create('client', '80', '--mode', 'global', '--network', 'net', ...stack('live'))
await create(
  'member',
  '80',
  ...['--replicas', '2', '--network', 'net', '--hostname', 'Member{{.Task.Slot}}.db'],
  ...health('wget -qO- http://member1.db/ && wget -qO- http://member2.db/'),
)
await running('client', 2)

t.test('members become healthy by reaching each other by hostname', async () => {
  await running('member', 2)
  await awaitPage(0, 'member.2', 'Member2.db')
  await awaitPage(1, 'member.1', 'Member1.db')
})

t.test("a task listens on its service's name, and a client finds its own stack", async (t) => {
  const flags = ['--network', 'name=net,alias=store', ...health('wget -qO- http://store/')]
  // BusyBox's httpd accepts only a numeric address.
  const listen = `$(nslookup -type=a store | sed -n 's/^Address: //p' | grep . || echo none):80`
  for (const name of ['live', 'test']) {
    await create(`${name}_store`, listen, '--hostname', name, ...flags, ...stack(name))
  }
  await Promise.all([running('live_store', 1), running('test_store', 1)])
  await awaitPage(0, 'test_store', 'test')
  await awaitPage(0, 'live_store', 'live')
  const pages = await inClient(0, 'for n in $(seq 20); do wget -qO- http://store/; done | sort -u')
  t.equal(pages, 'live')
})

t.test('slots keep their addresses when all tasks are updated together', async (t) => {
  const before = await running('member', 2)
  const flags = ['--detach', '--no-resolve-image', '--force', '--update-parallelism', '0']
  await cluster.must(0, 'service', 'update', ...flags, 'member')
  const after = await running('member', 2, before)
  t.same(after.map(addressOf), before.map(addressOf))
  for (const place of [0, 1])
    await awaitPage(place, addressOf(after[1 - place]), `Member${2 - place}.db`)
})

t.test('an address leaves a lost node, which reaches the new task when it returns', async (t) => {
  const [manager, worker] = [cluster.lab.host(0), cluster.lab.host(1)]
  const nodes = await cluster.nodes()
  const workerId = nodes.find(({ hostname }) => hostname === worker.name)?.id
  const flags = ['--replicas', '2', '--network', 'net', '--hostname', 'on-{{.Node.Hostname}}']
  await create('mover', '80', ...flags)
  const before = await running('mover', 2)
  const lost = before.filter(({ NodeID }) => NodeID === workerId)
  const address = addressOf(lost[0])
  await awaitPage(0, address, `on-${worker.name}`)
  worker.cut()
  t.same((await running('mover', 2, lost)).map(addressOf), before.map(addressOf))
  await awaitPage(0, address, `on-${manager.name}`)
  worker.repair()
  await cluster.awaitAllReady()
  await running('client', 2)
  await awaitPage(1, address, `on-${manager.name}`)
})
