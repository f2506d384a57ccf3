// Imports a real Swarm on Docker 26, and lets the Swarm fail over before the switch. Unlike Docker 20.10,
// that engine attaches Swarm's tasks to any network of the right name.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { engineRoot } from '../../scripts/lab/engines.ts'
import { startAgent } from '../support/agent.ts'
import { mustDocker } from '../support/docker-cli.ts'
import { startEngine } from '../support/engine.ts'
import { importImage, shellImage } from '../support/images/images.ts'
import { openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'

const image = 'skep/shell:1'
const timeoutMs = 60_000
/** Swarm's virtual IPs need IPVS in the kernel, so the services use DNS round robin. */
const serviceOf = (script: string, deploy: object, more: object = {}): object => ({
  image,
  command: ['sh', '-c', `trap 'exit 0' TERM; ${script} & wait $$!`],
  deploy: { endpoint_mode: 'dnsrr', ...deploy },
  ...more,
})
const stack = {
  version: '3.8',
  services: {
    db: serviceOf(
      'echo ok > /data/ok; httpd -f -p 8080 -h /data',
      { placement: { constraints: ['node.hostname==n2'] } },
      { volumes: ['db:/data'], networks: ['back'] },
    ),
    // This program exits without its database.
    app: serviceOf(
      'timeout 2 wget -qO /ok http://db:8080/ok || exit 1; sleep 1d',
      {},
      { networks: ['back'] },
    ),
    // Skep runs this service on n2, where Swarm has no task on its network before the drain.
    web: serviceOf(
      'sleep 1d',
      { placement: { constraints: ['node.labels.web==1'] } },
      { networks: ['front'] },
    ),
    cache: serviceOf(
      '[ -e /data/node ] || echo $$NODE > /data/node; sleep 1d',
      { replicas: 2, placement: { max_replicas_per_node: 1 } },
      { volumes: ['cache:/data'], networks: ['back'], environment: ['NODE={{.Node.ID}}'] },
    ),
  },
  networks: { back: {}, front: {} },
  volumes: { db: {}, cache: {} },
}

const lab = await openLab({ hosts: 2, root: await engineRoot('trixie') })
t.teardown(() => lab.close())
t.bail = true
const [n1, n2] = [lab.host(0), lab.host(1)]
// Without its proxies, dockerd holds a container's port as it holds a port of the routing mesh.
const options = { config: { 'userland-proxy': false } }
const [engine1, engine2] = await Promise.all([startEngine(n1, options), startEngine(n2)])
await Promise.all([engine1, engine2].map((engine) => importImage(engine, shellImage())))
const [agent, second] = await Promise.all([
  startAgent(n1, { engine: engine1 }),
  startAgent(n2, { engine: engine2 }),
])
const swarm = (line: string) => mustDocker({ host: engine1.url }, ...line.split(' '))
const worker = (line: string) => mustDocker({ host: engine2.url }, ...line.split(' '))
const skep = (line: string) => agent.mustCli(...line.split(' '))
const describe = async (): Promise<string> =>
  [
    await swarm('stack ps --no-trunc shop').catch(String),
    await skep('stack ps --no-trunc shop').catch(String),
  ].join('\n')

/** Waits until the running tasks of a service are on these nodes. */
const awaitOn = (client: typeof swarm, name: string, nodes: string): Promise<unknown> =>
  waitFor({ what: `${name} on ${nodes}`, timeoutMs, describe }, async () => {
    const rows = await client(`service ps --format {{.Node}}={{.CurrentState}} shop_${name}`)
    return (rows.match(/\w+(?==Running)/g) ?? []).sort().join() === nodes
  })

await swarm(`swarm init --autolock --task-history-limit 3 --advertise-addr ${n1.address}`)
await worker(`swarm join --token ${await swarm('swarm join-token -q worker')} ${n1.address}`)
await swarm('node update --label-add web=1 n1')
const file = join(lab.directory, 'shop.yml')
writeFileSync(file, JSON.stringify(stack))
await swarm(`stack deploy --resolve-image=never -c ${file} shop`)
await swarm(
  `service create -d --no-resolve-image --name loose --replicas 0 --endpoint-mode dnsrr --network shop_back ${image}`,
)
await skep('init --listen-addr 0.0.0.0:2378')
await second.mustCli('join', '--listen-addr', '0.0.0.0:2378', await skep('token worker -q'))
await awaitOn(swarm, 'cache', 'n1,n2')
await awaitOn(swarm, 'db', 'n2')
await awaitOn(swarm, 'web', 'n1')
await swarm('node update --label-add web=1 n2')
const swarmIds = (await swarm('node ls -q')).split('\n').sort()

const importing = (): Promise<{ readonly stdout: string; readonly stderr: string }> =>
  waitFor({ what: 'import', timeoutMs }, async () => {
    const ended = await agent.cli('swarm', 'import', '--from', engine1.url)
    if (ended.code !== 0) throw new Error(ended.stderr)
    return ended
  })

await t.test(
  'the import names the changed settings, until its commands have set them',
  async (t) => {
    const { stdout, stderr } = await importing()
    t.comment(`${stdout}${stderr}`)
    t.match(stdout, 'shop_cache will run on n1 and n2')
    t.strictSame(stderr.match(/(?<=setting )\w+/g), [
      'AutoLockManagers',
      'TaskHistoryRetentionLimit',
    ])
    for (const command of stderr.match(/(?<="agent )swarm update [^"]+/g) ?? []) await skep(command)
    t.notMatch((await importing()).stderr, 'setting')
  },
)

await t.test('Swarm fails over to a worker on which Skep has the same network', async () => {
  await skep('service update -d --constraint-add node.hostname==n2 shop_web')
  await awaitOn(skep, 'web', 'n2')
  await swarm('node update --availability drain n1')
  await awaitOn(swarm, 'web', 'n2')
  await swarm('node update --availability active n1')
  await awaitOn(swarm, 'cache', 'n1,n2')
  await skep('service update -d --constraint-rm node.hostname==n2 shop_web')
})

await t.test('the switch ends the restart delay, and each replica keeps its volume', async (t) => {
  const failures = async (): Promise<number> => {
    const { stdout } = await agent.cli('status')
    return Number(/failed\s+(\d+)\s+times/.exec(stdout)?.[1] ?? 0)
  }
  await waitFor({ what: 'long delay', timeoutMs, describe }, async () => (await failures()) >= 5)
  const { stdout: status } = await agent.cli('status')
  t.comment(status)
  t.notMatch(status, 'choose a node')
  const commands = (await importing()).stdout.match(/(?<=^ {2}docker -H \S+ ).*/gm) ?? []
  t.strictSame(commands, ['service rm loose', 'stack rm shop'])
  const startMs = performance.now()
  for (const command of commands) await swarm(command)
  await awaitOn(skep, 'db', 'n2')
  t.ok((await failures()) < 5, 'the crashes before the switch no longer count')
  await waitFor({ what: 'working app', timeoutMs, describe }, () =>
    skep('exec shop_app grep ok /ok'),
  )
  t.comment(`switch: ${((performance.now() - startMs) / 1000).toFixed(1)} s`)
  await awaitOn(skep, 'cache', 'n1,n2')
  const found = await Promise.all([1, 2].map((at) => skep(`exec shop_cache.${at} cat /data/node`)))
  t.strictSame(found.sort(), swarmIds)
  await waitFor({ what: 'quiet status', timeoutMs, describe: () => skep('status') }, () =>
    skep('status'),
  )
})

await t.test('a port that dockerd holds is said to wait for Swarm', async (t) => {
  await swarm(`run -d --init --name holder -p 8081:80 ${image}`)
  await skep(`service create -d --no-resolve-image --name late -p 8081:80 ${image}`)
  const reason = await waitFor({ what: 'closed port', timeoutMs: 20_000 }, async () => {
    return /port 8081[^"]+/.exec(JSON.stringify(await agent.json({ path: '/nodes' })))?.[0]
  })
  t.match(reason, 'waits for Docker Swarm')
})
