// Tests connections from a machine without an IPv6 route to a server that has an address of each
// family, over a link that is slow or loses a SYN.

import { appendFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { startAgent } from '../../support/agent.ts'
import { startLimitedRegistry } from '../../support/images/limited-registry.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { switchAddress } from '../../support/web/pebble.ts'

const name = 'server.example'
const lab = await openLab({ hosts: 2 })
t.teardown(() => lab.close())
const [near, far] = [lab.host(0), lab.host(1)]
for (const host of lab.hosts) {
  // The link-local address stays, as on most IPv4-only machines, so the resolver returns both families.
  await host.run(['ip', '-6', 'route', 'flush', 'default'])
  await host.run(['ip', '-6', 'address', 'flush', 'dev', 'eth0', 'scope', 'global'])
  const rows = [switchAddress, '2001:db8::1'].map((address) => `${address} ${name}\n`)
  rows.push(`${near.address} manager.example\n`, '2001:db8::2 manager.example\n')
  appendFileSync(join(host.directory, 'hosts'), rows.join(''))
}
const program = join(import.meta.dirname, '../../support/programs/alert-target.program.ts')
const target = lab.startOnSwitch('target', [process.execPath, program, switchAddress, '8099'])
const options = { flags: ['--insecure-registry', `${name}:5000`], env: { NO_PROXY: name } }
const [manager, worker] = await Promise.all([
  startAgent(near, options),
  startAgent(far, options),
  startLimitedRegistry(lab, ['web']),
  far.addSlowLink({ bitsPerSecond: 100_000_000, delayMs: 300, loss: 0 }),
])
await manager.mustCli('init')

await t.test('the name has an address of each family', async (t) => {
  const { stdout } = await far.run(['getent', 'ahosts', name])
  for (const address of [switchAddress, '2001:db8::1']) t.match(stdout, address)
})

await t.test('an alert is sent although its first SYN is lost', async (t) => {
  const path = join(lab.directory, 'alert-url')
  writeFileSync(path, `http://${name}:8099/hook`)
  await manager.mustCli('secret', 'create', '--label', 'skep.alert=webhook', 'hook', path)
  await waitFor({ what: 'the target', timeoutMs: 30_000 }, () => target.log().includes('listening'))
  const everyOther = ['--match', 'statistic', '--mode', 'nth', '--every', '2', '--packet', '0']
  const rule = ['INPUT', '--protocol', 'tcp', '--syn', '--dport', '8099', ...everyOther]
  t.has(await lab.runOnSwitch(['iptables', '--append', ...rule, '--jump', 'DROP']), { code: 0 })
  t.has(await manager.cli('status', '--test-alert', 'hook'), { code: 0 })
  t.match(target.log(), '"path":"/hook"')
  t.match(target.log(), 'Test alert: ')
  const { stdout } = await lab.runOnSwitch(['iptables', '--list', 'INPUT', '--verbose', '-n'])
  t.match(stdout, /^ +[1-9]\d* +\d+ DROP/m)
})

await t.test('a registry is reached with a round trip of 600 ms', async (t) => {
  const { status, body } = await worker.request({ path: `/distribution/${name}:5000/web:1/json` })
  t.equal(status, 200, body)
})

await t.test("a node joins by the manager's name with a round trip of 600 ms", async (t) => {
  const token = await manager.mustCli('token', 'worker', '-q')
  t.has(await worker.cli('join', token, 'manager.example:2377'), { code: 0 })
})
