// Tests floating addresses on three managers with autolock after a power failure.

import { execFileSync } from 'node:child_process'
import t from 'tap'
import { openBareCluster } from '../e2e/support/bare-cluster.ts'
import { web1 } from '../e2e/support/one-node.ts'
import { builtAgent } from '../support/executables.ts'
import { waitFor } from '../support/wait.ts'

const cluster = await openBareCluster(t, { managers: 3, workers: 0 })
const { lab } = cluster
const addresses = ['10.99.0.200', 'fd99::200']
const until = (what: string, isSo: () => Promise<boolean>) =>
  waitFor({ what, timeoutMs: 90_000 }, isSo)

/** Waits until one of these hosts is the only holder and serves a client. Returns its index. */
async function awaitHolder(address: string, among: readonly number[]): Promise<number> {
  const url = `http://${address.includes(':') ? `[${address}]` : address}:8080/`
  let holder = -1
  await until(`${address} on one of the hosts ${among}`, async () => {
    const shown = await Promise.all(
      lab.hosts.map((host) => host.run(['ip', 'address', 'show', 'to', address])),
    )
    const [first = -1, ...others] = shown.flatMap(({ stdout }, at) => (stdout === '' ? [] : at))
    holder = first
    if (others.length > 0 || !among.includes(first)) return false
    return (await lab.runOnSwitch(['curl', '--fail', '--max-time', '2', url])).code === 0
  })
  return holder
}

await cluster.must(0, 'swarm', 'update', '--autolock=true')
const key = await cluster.must(0, 'swarm', 'unlock-key', '-q')
for (const address of addresses) await cluster.must(0, 'address', 'add', address)
await cluster.must(
  0,
  ...'service create --no-resolve-image --name web --mode global -p 8080:8080'.split(' '),
  web1,
)

t.test('a locked manager holds an address until another manager is unlocked', async (t) => {
  await Promise.all(lab.hosts.map((host) => host.powerOff()))
  for (const [at, host] of lab.hosts.entries()) {
    host.resetNetwork()
    await host.powerOn()
    await cluster.start(at)
  }
  const holders = await Promise.all(addresses.map((address) => awaitHolder(address, [0, 1, 2])))
  const other = [0, 1, 2].findIndex((at) => !holders.includes(at))
  await until("the holder's status", async () =>
    /is locked.*holds the floating address/s.test(
      (await cluster.cli(holders[0] ?? 0, 'status')).stdout,
    ),
  )
  t.match(await cluster.cli(other, 'status'), { stdout: /is locked/ })
  execFileSync(builtAgent(), ['--host', cluster.agent(other).url, 'swarm', 'unlock'], {
    input: key,
  })
  for (const address of addresses) await awaitHolder(address, [other])
})
