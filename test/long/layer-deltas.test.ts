// Sends the releases of a fleet as deltas. The box n2 uses Docker, and so gets whole layers.

import { createHash } from 'node:crypto'
import { readFileSync, writeFileSync } from 'node:fs'
import t from 'tap'
import { onEachBox, openReleaseSite, Project, serve } from '../e2e/support/release-site.ts'
import { savedImage } from '../support/images/image-store.ts'
import { tarOf } from '../support/images/tar.ts'

const cluster = await openReleaseSite(t)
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

/** Deploys an image whose only layer was rebuilt, and returns the bytes that each box has received. */
async function release(version: number): Promise<readonly number[]> {
  const members = [
    { path: 'bin/busybox', mode: 0o755, content: readFileSync('/bin/busybox') },
    ...['sh', 'httpd', 'sleep'].map((name) => ({ path: `bin/${name}`, link: 'busybox' })),
    { path: 'www/data', content: Buffer.concat([Buffer.alloc(1_000 * version), data]) },
  ]
  const layers = [tarOf(members.map((member) => ({ ...member, mtime: version })))]
  const image = `localhost/pos:${version}`
  await manager.request({
    method: 'POST',
    path: '/images/load',
    body: savedImage({ layers, names: [image] }),
  })
  const before = await receivedBytes()
  const fields = { image, ports: ['8080:80'], deploy: { update_config: { monitor: '1s' } } }
  await shop.mustDeploy({
    ...onEachBox,
    services: { pos: shop.program(`v${version}`, serve, fields) },
  })
  await shop.awaitServing(8080, `v${version} v${version} v${version}`)
  return (await receivedBytes()).map((bytes, at) => bytes - before[at])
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
