// Runs a fleet whose boxes cannot use port 2377. The box n2 uses Docker behind Squid, n3 is behind a Squid
// that inspects TLS, and n4 may connect only to port 443. nftables drops all their other traffic.

import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { Cluster } from '../e2e/support/cluster.ts'
import { onEachBox, Project, serve } from '../e2e/support/release-site.ts'
import { startEngine } from '../support/engine.ts'
import { startInstalled, writeVariant } from '../support/executables.ts'
import {
  allowOnly,
  nodeDomain,
  proxyPorts,
  proxyUrl,
  resolveDomain,
  startSquid,
} from '../support/https-only.ts'
import { importImage, shellImage } from '../support/images/images.ts'
import { openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'

const [n2, n3, n4] = [1, 2, 3]
const boxes = [n2, n3, n4]
const lab = await openLab({ hosts: 4 })
t.teardown(() => lab.close())
await startSquid(lab)
const disk = join(lab.host(n3).directory, 'state')
const diskFile = `${disk}.disk`
const mountDisk = () => lab.host(n3).run(['mount', '-o', 'loop', diskFile, disk])
mkdirSync(disk)
await lab.host(n3).run(['mke2fs', '-q', '-t', 'ext4', '-m', '0', diskFile, '700M'])
await mountDisk()
const engine = await startEngine(lab.host(n2))
const agents = await Promise.all(
  lab.hosts.map((host, place) => startInstalled(host, place === n2 ? { engine } : {})),
)
const cluster = new Cluster({ lab, agents, engines: [] })
const manager = cluster.agent(0)
const shop = new Project(cluster, 'shop')
const must = (line: string, ...rest: string[]) => manager.mustCli(...line.split(' '), ...rest)
const nameOf = (box: number): string => lab.host(box).name
const status = async () => (await manager.cli('status')).stdout.replace(/\s+/g, ' ')
const until = (what: string, check: () => Promise<unknown>) =>
  waitFor({ what, timeoutMs: 240_000, everyMs: 1_000, describe: status }, check)

await Promise.all([
  allowOnly(lab.host(n2), proxyPorts.plain),
  allowOnly(lab.host(n3), proxyPorts.inspecting),
  allowOnly(lab.host(n4), 443),
])
resolveDomain(lab.host(n4))
await must('init --acme off --link metered --node-domain', nodeDomain)
await importImage(manager, shellImage('localhost/app'))

async function deploy(version: string): Promise<void> {
  const pos = shop.program(version, `echo started ${version}; echo $$BOX >/data/box; ${serve}`, {
    ports: ['8080:80'],
    deploy: { update_config: { monitor: '2s' } },
  })
  pos.volumes.push('data:/data')
  pos.labels['skep.backup.schedule'] = '0 3 * * *'
  await shop.mustDeploy({ ...onEachBox, services: { pos }, volumes: { data: {} } })
  await shop.awaitServing(8080, `${version} ${version} ${version}`)
}

await t.test('each box joins at its first attempt', async (t) => {
  const proxies = [proxyUrl(proxyPorts.plain), proxyUrl(proxyPorts.inspecting)]
  const refused = await cluster.cli(
    n2,
    ...['join', '--proxy', proxyUrl(proxyPorts.plain, 'wrong'), await must('token worker -q')],
  )
  t.match(refused, { code: 1, stderr: /rejected the user name or password/ })
  t.notMatch(refused.stderr, /wrong|2377|public address/)
  for (const proxy of ['http://shop:123/secret@proxy:3128', 'socks5://shop:secret@proxy']) {
    const { stderr } = await cluster.cli(
      n2,
      'join',
      '--proxy',
      proxy,
      await must('token worker -q'),
    )
    t.same([/invalid proxy/.test(stderr), /shop|secret/.test(stderr)], [true, false])
  }
  const asManager = await cluster.cli(n4, 'join', await must('token manager -q'))
  t.match(asManager, { code: 1, stderr: /only workers can connect through HTTPS/ })
  for (const [at, box] of boxes.entries()) {
    const token = await must(`token create -q ${nameOf(box)} --uses 1 --label box=${nameOf(box)}`)
    await cluster.must(box, 'join', ...(proxies[at] ? ['--proxy', proxies[at]] : []), token)
  }
  await cluster.awaitNodes((lines) => lines.every((line) => line.status === 'Ready'))
  t.match(await must('node inspect --pretty n3'), /HTTPS/)
  const inspected = () => readFileSync(join(lab.directory, 'squid/access.log'), 'utf8')
  await until('a request that Squid has decrypted', async () =>
    inspected().includes(`GET https://${nodeDomain}/_skep/nodes`),
  )
})

await t.test('a box on this path cannot be promoted', async (t) => {
  t.match(await manager.cli('node', 'promote', 'n4'), { code: 1, stderr: /HTTPS/ })
})

await t.test('images, releases, logs and backups pass', async (t) => {
  const target = join(lab.directory, 'backups')
  mkdirSync(target)
  writeFileSync(`${target}.env`, `RESTIC_REPOSITORY=${target}\nRESTIC_PASSWORD=pw\nSKEP_NODE=n1\n`)
  await must('secret create backup', `${target}.env`)
  await deploy('v1')
  await deploy('v2')
  for (const box of boxes.map(nameOf)) {
    t.match(await must(`logs shop_pos.${box}`), /started v2/)
    t.equal(await must(`exec shop_pos.${box} cat /data/box`), box)
    await must(`volume backup --node ${box} shop_data`)
    t.match(await must(`volume backups --node ${box} shop_data`), /ago|now/)
  }
})

await t.test('an overlay network reaches the manager and the other boxes', async (t) => {
  await must('network create --driver overlay wide')
  for (const { name } of lab.hosts) {
    await must(
      `service create -d --name at-${name} --network wide --constraint node.hostname==${name} localhost/app:1 sh -c`,
      `echo ${name} >/www/index.html; ${serve}`,
    )
  }
  for (const [from, to] of ['n2 n1', 'n1 n3', 'n2 n3', 'n3 n4', 'n4 n2'].map((x) => x.split(' '))) {
    const ask = () => must(`exec at-${from} timeout 5 wget -qO- http://at-${to}`)
    await until(`a response of ${to} on ${from}`, async () => (await ask()) === to)
    t.pass(`${from} reaches ${to}`)
  }
  await until('a quiet status', async () => (await manager.cli('status')).code === 0)
})

await t.test('the boxes take an upgrade, and keep their tasks', async (t) => {
  const file = join(lab.directory, 'next')
  const [next, { length }] = [writeVariant(file), shop.starts]
  await must('upgrade --monitor 0s', file)
  for (const box of boxes) t.match(await must(`node exec ${nameOf(box)} agent version`), next)
  t.equal(shop.starts.length, length)
})

await t.test('a box is repaired after a full disk and a power cut', async (t) => {
  const host = lab.host(n3)
  await host.run(['sh', '-c', `fallocate -l 600M ${disk}/dump; cat /dev/zero >>${disk}/dump; sync`])
  await host.powerOff()
  await host.powerOn()
  await mountDisk()
  await cluster.agent(n3).start()
  await until('the report of the full disk', async () =>
    /n3.*agent node exec n3/.test(await status()),
  )
  t.match(await must(`node exec n3 df --output=pcent ${disk}`), /100%/)
  await must(`node exec n3 rm ${disk}/dump`)
  await shop.awaitServing(8080, 'v2 v2 v2')
  await deploy('v3')
})

await t.test('the path is not closed by mistake', async (t) => {
  const closed = await manager.cli('swarm', 'update', '--node-domain', 'off')
  t.match(closed, { code: 1, stderr: /n2, n3, n4.*--force/s })
})

await t.test('a box takes another proxy from the manager', async (t) => {
  await lab.host(n2).run(['nft', 'flush chain inet shop in; flush chain inet shop out'])
  const proxy = proxyUrl(proxyPorts.inspecting)
  await must('node exec n2 agent reconnect --proxy', proxy)
  await lab.host(n2).run(['nft', 'delete table inet shop'])
  await allowOnly(lab.host(n2), proxyPorts.inspecting)
  await until('the return of n2', async () => (await must('node exec n2 hostname')) === 'n2')
  t.notMatch(cluster.agent(n2).log() + (await must('node inspect n2')), /p(@|%40)ss/)
})
