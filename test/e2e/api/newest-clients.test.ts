// Drives Skep with Docker's CLI 29 and Compose 5, on a node with Docker and on a node without it.
// Debian's engines are older than the API version that these clients use.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { newestComposeProgram, newestDockerProgram } from '../../../scripts/lab/conda-programs.ts'
import { docker, mustDocker } from '../../support/docker-cli.ts'
import { savedImage } from '../../support/images/image-store.ts'
import { tarOf } from '../../support/images/tar.ts'
import { scratchDirectory } from '../../support/scratch.ts'
import { waitFor } from '../../support/wait.ts'
import { type OneNode, openBareNode, openOneNode, shell, web1 } from '../support/one-node.ts'

const program = await newestDockerProgram()
const composeProgram = await newestComposeProgram()
const directory = scratchDirectory(t)
const onDocker = await openOneNode(t)
const builtIn = await openBareNode(onDocker.lab, onDocker.client)
await builtIn.must('swarm', 'init')

const [own, foreign] = process.arch === 'x64' ? ['amd64', 'arm64'] : ['arm64', 'amd64']
const mib = 2 ** 20

const project = join(directory, 'compose.yaml')
writeFileSync(
  project,
  `name: shop
services:
  web:
    image: ${web1}
    networks: [front, back]
    healthcheck: { test: [CMD, wget, -qO-, "http://127.0.0.1:8080"], interval: 200ms, retries: 300 }
  client:
    image: ${shell}
    networks: [back]
    configs: [{ source: greeting, target: /etc/greeting }]
    depends_on: { web: { condition: service_healthy } }
networks: { front: {}, back: { internal: true } }
configs: { greeting: { content: hello } }
`,
)

/** Runs command lines whose words contain no spaces. */
function clientOf({ agent }: OneNode) {
  const call = { host: agent.url, program }
  const compose = { ...call, program: composeProgram }
  return {
    must: (line: string, ...more: string[]) => mustDocker(call, ...line.split(' '), ...more),
    errorOf: async (line: string) => {
      const { code, stderr } = await docker(call, ...line.split(' '))
      return code === 0 ? 'the command succeeded' : stderr
    },
    compose: (line: string) => mustDocker(compose, '--file', project, ...line.split(' ')),
  }
}

for (const [runtime, node] of Object.entries({ Docker: onDocker, 'built-in': builtIn })) {
  const { must, errorOf, compose } = clientOf(node)

  t.test(`${runtime}: the swap flags of both CLIs reach the container's cgroup`, async (t) => {
    const expectSwap = async (swapMib: number, swappiness: number): Promise<void> => {
      const format = '{{.HostConfig.MemorySwap}} {{.HostConfig.MemorySwappiness}}'
      const id = await waitFor({ what: 'updated task', timeoutMs: 60_000 }, async () => {
        const found = await must('ps --quiet --filter label=com.docker.swarm.service.name=swap')
        const shown = await must('inspect --format', format, found).catch(() => '')
        return shown.startsWith(`${(64 + swapMib) * mib} `) && found
      })
      const script = `cd /sys/fs/cgroup; cat memory.swap.max 2>/dev/null ||
        echo $(($(cat memory/memory.memsw.limit_in_bytes) - ${64 * mib})) $(cat memory/memory.swappiness)`
      // Only cgroup v1 has a swappiness.
      const wanted = new RegExp(`^${swapMib * mib}( ${swappiness})?$`)
      t.match(await must(`exec ${id} sh -c`, script), wanted)
    }
    const create = '--detach --no-resolve-image --name swap --limit-memory 64m'
    await must(`service create ${create} --memory-swap 16m --memory-swappiness 7 ${shell}`)
    await expectSwap(16, 7)
    await node.agent.mustCli(
      ...'service update --detach --memory-swap 0 --memory-swappiness 0 swap'.split(' '),
    )
    await expectSwap(0, 0)
    await must('service rm swap')
  })

  t.test(`${runtime}: a Compose project starts, and its containers are counted`, async (t) => {
    await compose('up --detach --wait')
    t.equal(await compose('exec -T client cat /etc/greeting'), 'hello')
    t.match(await compose('exec -T client wget -qO- http://web:8080'), 'version 1.0')
    t.equal(await compose('ps --format {{.Health}} web'), 'healthy')
    t.match(await compose('images'), 'nigelpoulton/ddd-web')
    t.equal(await must(`images --format {{.Containers}} ${web1}`), '1')
    await compose('down')
    t.equal(await must('network ls --quiet --filter name=shop'), '')
  })

  t.test(`${runtime}: images can be listed as a tree and selected by platform`, async (t) => {
    t.match(await must('images --tree'), web1)
    const archive = join(directory, `${runtime}.tar`)
    await must(`save --platform linux/${own} --output ${archive} ${web1}`)
    t.equal(await must(`load --quiet --input ${archive}`), `Loaded image: ${web1}`)
    for (const command of ['image inspect', 'history']) {
      t.not(await must(`${command} --platform linux/${own} ${web1}`), '')
    }
    for (const command of [`save --output ${archive}`, 'image inspect', 'rmi']) {
      t.match(await errorOf(`${command} --platform linux/${foreign} ${web1}`), /platform/, command)
    }
    t.not(await must(`images --quiet ${web1}`), '', 'the image of another platform is kept')
  })

  t.test(`${runtime}: system df counts a shared layer once`, async (t) => {
    const layer = (path: string, bytes: number) => tarOf([{ path, content: Buffer.alloc(bytes) }])
    for (const name of ['a', 'b', 'c']) {
      const layers = [layer('base', 20_000_000), layer(name, 1_000)]
      const body = savedImage({ layers, names: [`shared:${name}`] })
      await node.agent.request({ method: 'POST', path: '/images/load', body })
    }
    const rows = (await must('system df --format {{.Type}},{{.Size}},{{.Reclaimable}}')).split('\n')
    const [, size = '', share = ''] = /^Images,([\d.]+)MB,.*\((\d+)%\)$/.exec(rows[0] ?? '') ?? []
    t.ok(Number(size) > 20 && Number(size) < 40 && Number(share) <= 100, rows[0])
    t.match(await must('system df --verbose'), /^shared +a .* 20MB +20MB /m)
  })

  t.test(`${runtime}: a cluster volume is refused, and no volume is created`, async (t) => {
    const line = 'volume create --type mount --scope multi --sharing all csi'
    t.match(await errorOf(line), /cluster volumes .* not supported/)
    t.equal(await must('volume ls --quiet --filter name=csi'), '')
    t.equal(await must('volume create plain'), 'plain')
  })

  t.test(`${runtime}: an overlay network reports its free addresses`, async (t) => {
    await must('network create --driver overlay --subnet 10.77.0.0/24 mesh')
    await must(`service create --detach --no-resolve-image --replicas 0 --network mesh ${shell}`)
    const [{ Status }] = JSON.parse(await must('network inspect mesh'))
    t.same(Status.IPAM.Subnets, { '10.77.0.0/24': { IPsInUse: 4, DynamicIPsAvailable: 252 } })
  })
}

t.test(
  'built-in: a configuration-only network is stored, and serves no local network',
  async (t) => {
    const { must, errorOf } = clientOf(builtIn)
    await must('network create --config-only --subnet 192.168.100.0/24 site')
    t.match(JSON.parse(await must('network inspect site')), [
      { ConfigOnly: true, Driver: 'null', IPAM: { Config: [{ Subnet: '192.168.100.0/24' }] } },
    ])
    t.match(await errorOf('network create --config-from site lan'), '--config-from is not')
    await must('network rm site')
    t.equal(await must('network ls --quiet --filter name=lan --filter name=site'), '')
  },
)

t.test('built-in: the network with the highest priority provides the gateway', async (t) => {
  const { must, errorOf } = clientOf(builtIn)
  await must('network create --subnet 10.78.1.0/24 low')
  await must('network create --subnet 10.78.2.0/24 high')
  await must(`run --detach --name routed --network low --network name=high,gw-priority=1 ${shell}`)
  t.match(await must('exec routed ip route'), 'default via 10.78.2.1')
  t.equal(await must('inspect --format {{.NetworkSettings.Networks.high.GwPriority}} routed'), '1')
  const [{ Status }] = JSON.parse(await must('network inspect high'))
  t.same(Status.IPAM.Subnets, { '10.78.2.0/24': { IPsInUse: 4, DynamicIPsAvailable: 252 } })
  t.match(await errorOf('network connect --gw-priority 2 bridge routed'), '--gw-priority')
  const list = await builtIn.agent.json({ path: '/v1.52/containers/json' })
  t.has(list, [{ Health: { Status: 'none', FailingStreak: 0 } }])
  const stats = '/v1.52/containers/routed/stats?stream=0&one-shot=1'
  t.has(await builtIn.agent.json({ path: stats }), { os_type: 'linux' })
})
