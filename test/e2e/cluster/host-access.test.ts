// Tests `agent node exec`, and `agent port-forward` to a node's LAN. The box n2 is behind NAT.

import { createHash } from 'node:crypto'
import t from 'tap'
import { agentCommand, startAgent } from '../../support/agent.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const timeoutMs = 90_000
const lab = await openLab({ hosts: 3 })
t.teardown(() => lab.close())
lab.host(1).putBehindNat()
const [n1, n2, n3] = await Promise.all(lab.hosts.map((host) => startAgent(host)))
await n1.mustCli('init')
await n1.mustCli('audit', '--start')
await n2.mustCli('join', await n1.mustCli('token', 'worker', '-q'))
const shell = (node: string, script: string) => ['node', 'exec', node, 'sh', '-c', script]
const runs = async (pattern: string) => (await n2.host.run(['pgrep', '-fx', pattern])).code === 0

for (const node of ['n1', 'n2']) {
  await t.test(`a command on ${node} has its input, its outputs and its status`, async (t) => {
    const ended = await n1.cliWith('in\n', ...shell(node, 'cat; hostname >/dev/stderr; exit 7'))
    t.has(ended, { code: 7, stdout: 'in\n', stderr: `${node}\n` })
    t.has(await n1.cli(...shell(node, 'kill -9 $$')), { code: 137 })
    t.has(await n1.cli('node', 'exec', node, 'no-such-program'), { code: 127 })
    const input = 'bee'.repeat(3_000_000)
    const sum = createHash('sha256').update(input).digest('hex')
    t.match((await n1.cliWith(input, ...shell(node, 'cat | sha256sum'))).stdout, sum)
    t.equal((await n1.cliWith(input, 'node', 'exec', node, 'cat')).stdout.length, input.length)
    t.has(await n1.cliWith(input, 'node', 'exec', node, 'true'), { code: 0 })
  })
}

await t.test('a terminal gets a shell of its size', async (t) => {
  const client = `${agentCommand().join(' ')} --host ${n1.url} node exec n2`
  const typed = `printf 'stty size; echo on-$(hostname); exit 3\\n'`
  const script = `${typed} | script -qec 'stty rows 31 cols 97; ${client}' /dev/null`
  const { code, stdout } = await n1.host.run(['bash', '-c', script], timeoutMs)
  t.same([code, /31 97\s+on-n2/.test(stdout)], [3, true])
})

await t.test('a command ends when its client is gone', async (t) => {
  const words = [...agentCommand(), '--host', n1.url, 'node', 'exec', 'n2', 'sleep', '4242']
  const client = n1.host.start('client', words)
  await waitFor({ what: 'the command', timeoutMs }, () => runs('sleep 4242'))
  await client.kill()
  t.ok(await waitFor({ what: 'its end', timeoutMs }, async () => !(await runs('sleep 4242'))))
})

await t.test('a port leads to a device on the LAN of the box', async (t) => {
  const { namespace, gateway } = n2.host.router
  const serve = 'exec busybox nc -ll -p 631 -e echo printer'
  const device = lab.startOnSwitch('printer', ['ip', 'netns', 'exec', namespace, 'sh', '-c', serve])
  t.teardown(() => device.kill())
  const words = ['--host', n1.url, 'port-forward', 'n2', `6310:${gateway}:631`]
  const client = n1.host.start('forward', [...agentCommand(), ...words])
  t.teardown(() => client.kill())
  const ask = async () => (await n1.host.run(['bash', '-c', 'cat </dev/tcp/127.0.0.1/6310'])).stdout
  const describe = () => client.log()
  await waitFor(
    { what: 'the device', timeoutMs, describe },
    async () => (await ask()) === 'printer\n',
  )
  await device.kill()
  t.equal(await ask(), '')
  await waitFor({ what: 'the reason', timeoutMs, describe }, () => /refused/.test(client.log()))
})

await t.test('the audit trail has the visit, and not its arguments', async (t) => {
  await n1.mustCli('node', 'exec', 'n2', 'echo', 'hunter2')
  const trail = await n1.mustCli('audit')
  t.match(trail, /command on node n2/)
  t.match(trail, /connection through node n2.*:631/)
  t.notMatch(trail + n1.log() + n2.log(), /hunter2/)
})

await t.test('a worker reaches no host', async (t) => {
  for (const node of ['n1', 'n2'])
    t.match(await n2.cli('node', 'exec', node, 'true'), { code: 1, stderr: /manager/ })
})

await t.test('it works without a quorum', async (t) => {
  await n3.mustCli('join', await n1.mustCli('token', 'manager', '-q'))
  await waitFor({ what: 'a second voter', timeoutMs }, async () =>
    /n3.*Reachable/.test(await n1.mustCli('node', 'ls')),
  )
  await n3.kill()
  await waitFor({ what: 'the loss of the quorum', timeoutMs }, async () =>
    (await n1.cli('node', 'ls')).stderr.includes('no reachable leader'),
  )
  t.equal(await n1.mustCli('node', 'exec', 'n2', 'hostname'), 'n2')
  await n2.restart('kill')
  await waitFor({ what: 'the restarted box', timeoutMs }, () => n1.mustCli(...shell('n2', 'id')))
  t.match(await n1.cli('node', 'exec', 'n3', 'true'), { code: 1, stderr: /node n3: / })
})
