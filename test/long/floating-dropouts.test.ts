// Lets each of two managers drop out and return, as the holder of a floating address and as its standby,
// while a third machine holds connections to the address. The cluster has no quorum during a dropout.

import { setTimeout as sleep } from 'node:timers/promises'
import t from 'tap'
import { BareCluster } from '../e2e/support/bare-cluster.ts'
import { awaitEcho, echoService, holdConnections } from '../e2e/support/held-connections.ts'
import { importImage, webImage } from '../support/images/images.ts'
import { type Host, openLab } from '../support/lab.ts'
import { lastRelease, releasedExecutable } from '../support/released.ts'
import { waitFor } from '../support/wait.ts'

const address = '10.99.0.200'
/** The length of a dropout after the address has moved. */
const dropoutMs = 3_000

async function hasAddress(host: Host): Promise<boolean> {
  return (await host.run(['ip', 'address', 'show', 'to', address])).stdout !== ''
}

function until(what: string, isSo: () => Promise<boolean>): Promise<unknown> {
  return waitFor({ what, timeoutMs: 60_000 }, isSo)
}

/** Interrupts the host's link, and returns the other host's connections that break when it returns. */
async function dropOut(away: Host, stayed: Host, hasCarrier: boolean): Promise<readonly string[]> {
  const { lab } = away
  const setPort = (...words: readonly string[]): Promise<unknown> =>
    lab.runOnSwitch(['ip', 'link', 'set', away.name.replace('n', 'p'), ...words])
  await setPort(hasCarrier ? 'nomaster' : 'down')
  await until('the failover', () => hasAddress(stayed))
  const service = { name: stayed.name, port: 8080 + lab.hosts.indexOf(stayed) }
  const end = await holdConnections(lab.host(2), { ...service, hosts: [{ address }] })
  // After the carrier has returned, a switch with a spanning tree blocks the port for a while.
  await setPort('nomaster', 'up')
  await until('two holders', () => hasAddress(away))
  await sleep(dropoutMs)
  await setPort('master', 'br0')
  await until('one holder', async () => (await hasAddress(away)) !== (await hasAddress(stayed)))
  return end()
}

// Of two agents of the release, the lower MAC address wins. n1 has the lower one.
for (const released of [undefined, 0, 1]) {
  const title = released === undefined ? 'two current agents' : `a release on n${released + 1}`
  await t.test(`a returning node leaves the address to its partner, with ${title}`, async (t) => {
    const lab = await openLab({ hosts: 3 })
    t.teardown(() => lab.close())
    const cluster = new BareCluster(lab)
    const nodes = lab.hosts.slice(0, 2)
    for (const [place, host] of nodes.entries()) {
      await host.run(['ip', 'link', 'set', 'eth0', 'address', `02:00:00:00:00:1${place}`])
      await cluster.start(
        place,
        place === released ? [await releasedExecutable(lastRelease)] : undefined,
      )
      await importImage(cluster.agent(place), webImage('1.0'))
    }
    const first = released ?? 0
    await cluster.must(first, 'swarm', 'init')
    await cluster.must(1 - first, 'join', await cluster.must(first, 'token', 'manager', '-q'))
    for (const [place, { name }] of nodes.entries()) {
      await cluster.must(
        0,
        ...echoService(name, 8080 + place, '--constraint', `node.hostname==${name}`),
      )
      await awaitEcho(name, nodes)
    }
    await cluster.must(0, 'address', 'add', address)
    for (const place of [0, 1]) {
      const [away, stayed] = [lab.host(place), lab.host(1 - place)]
      for (const hasCarrier of released === undefined ? [true, false] : [true]) {
        stayed.cut()
        await until(
          'the holder',
          async () => (await hasAddress(away)) && !(await hasAddress(stayed)),
        )
        stayed.repair()
        await lab.host(2).run(['curl', '--max-time', '3', `http://${address}:${8080 + place}`])
        for (const role of ['holder', 'standby']) {
          const what = `${away.name} as the ${role}, ${hasCarrier ? 'with' : 'without'} a carrier`
          const broken = await dropOut(away, stayed, hasCarrier)
          await until(
            'one holder',
            async () => (await hasAddress(away)) !== (await hasAddress(stayed)),
          )
          t.ok(await hasAddress(stayed), what)
          // The release may announce or drop the address for a moment, which can reset a connection.
          if (released === undefined) t.same(broken, [])
          else t.comment(`${broken.length} broken connections`)
        }
      }
    }
  })
}
