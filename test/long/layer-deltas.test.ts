// Sends the releases of a fleet as deltas. The box n2 uses Docker, and so gets whole layers.

import { createHash } from 'node:crypto'
import { readFileSync, writeFileSync } from 'node:fs'
import { gzipSync } from 'node:zlib'
import t from 'tap'
import { onEachBox, openReleaseSite, Project, serve } from '../e2e/support/release-site.ts'
import { type AgentOptions, startAgent } from '../support/agent.ts'
import { savedImage } from '../support/images/image-store.ts'
import { registryAccess, startSwitchRegistry } from '../support/images/switch-registry.ts'
import { tarOf } from '../support/images/tar.ts'
import type { Host } from '../support/lab.ts'
import { iptables } from '../support/lab-commands.ts'
import { switchAddress } from '../support/web/pebble.ts'

const start = (host: Host, options: AgentOptions) =>
  startAgent(host, { ...options, ...registryAccess })
const cluster = await openReleaseSite(t, start, 0, registryAccess)
const manager = cluster.agent(0)
const shop = new Project(cluster, 'shop')
await manager.mustCli('swarm', 'update', '--link', 'metered')
const dataBytes = 60_000_000
const data = createHash('shake256', { outputLength: dataBytes }).update('data').digest()

async function receivedBytes(): Promise<readonly number[]> {
  const counter = ['cat', '/sys/class/net/eth0/statistics/rx_bytes']
  return Promise.all(
    cluster.lab.hosts.slice(1).map(async (host) => Number((await host.run(counter)).stdout)),
  )
}

/** Returns a version of a layer in which all files have new timestamps, and the data has moved. */
function layerOf(version: number, content: Buffer): Uint8Array {
  const members = [
    { path: 'bin/busybox', mode: 0o755, content: readFileSync('/bin/busybox') },
    ...['sh', 'httpd', 'sleep'].map((name) => ({ path: `bin/${name}`, link: 'busybox' })),
    { path: 'www/data', content: Buffer.concat([Buffer.alloc(1_000 * version), content]) },
  ]
  return tarOf(members.map((member) => ({ ...member, mtime: version })))
}

/** Returns the output of the deployment, and the bytes that each box has received. */
async function deploy(image: string, version: number) {
  const before = await receivedBytes()
  const fields = { image, ports: ['8080:80'], deploy: { update_config: { monitor: '1s' } } }
  const { code, stdout, stderr } = await shop.deploy({
    ...onEachBox,
    services: { pos: shop.program(`v${version}`, serve, fields) },
  })
  const output = stdout + stderr
  if (code !== 0) throw new Error(`the deployment of ${image} has failed:\n${output}`)
  await shop.awaitServing(8080, `v${version} v${version} v${version}`)
  return { output, received: (await receivedBytes()).map((bytes, at) => bytes - before[at]) }
}

/** Loads a version on the manager and deploys it. Returns the bytes that each box has received. */
async function release(version: number): Promise<readonly number[]> {
  const image = `localhost/pos:${version}`
  await manager.request({
    method: 'POST',
    path: '/images/load',
    body: savedImage({ layers: [layerOf(version, data)], names: [image] }),
  })
  return (await deploy(image, version)).received
}

await t.test('a box with the built-in runtime receives only the changes', async (t) => {
  t.ok((await release(1)).every((bytes) => bytes > dataBytes))
  for (const { pid } of cluster.agents) writeFileSync(`/proc/${pid}/clear_refs`, '5')
  const [docker, ...others] = await release(2)
  t.ok(docker > dataBytes && others.every((bytes) => bytes < 500_000), `${docker} ${others}`)
  t.equal(manager.log().split('image.delta-made').length, 2)
  // The peaks of memory since the first release.
  for (const { host, pid } of cluster.agents)
    t.comment(host.name, /VmHWM:.*/.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))?.[0])
})

await t.test(
  'an image from a registry reaches the boxes as a delta while a manager can pull it',
  async (t) => {
    const { lab } = cluster
    const registry = await startSwitchRegistry(lab)
    const content = createHash('shake256', { outputLength: 5_000_000 }).update('pulled').digest()
    const publish = async (version: number) => {
      const path = `${lab.directory}/${version}.tar.gz`
      writeFileSync(path, gzipSync(layerOf(version, content), { level: 1 }))
      return await deploy(await registry.push('pos', `${version}`, [path]), version)
    }
    const hasUsedRegistry = () => lab.hosts.map((host) => registry.blobRequests(host) > 0)

    t.ok((await publish(3)).received.every((bytes) => bytes > content.length))
    const { output, received } = await publish(4)
    const [docker, ...others] = received
    t.ok(docker > content.length && others.every((bytes) => bytes < 200_000), `${received}`)
    t.same(hasUsedRegistry(), [true, true, false, false], 'only the manager and n2 request blobs')
    t.match(output, /Boxes with Docker .*\(n2\)/)

    const toRegistry = ['--destination', switchAddress, '--protocol', 'tcp', '--dport', '5000']
    iptables(manager.host.namespace, '--insert', 'OUTPUT', ...toRegistry, '--jump', 'REJECT')
    t.ok((await publish(5)).received.every((bytes) => bytes > content.length))
    t.same(hasUsedRegistry(), [true, true, true, true], 'the boxes fall back to the registry')
  },
)
