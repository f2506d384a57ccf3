// Tests certificates for private names end to end on one node: Pebble as a private ACME server, and
// the rotation of the internal CA. curl verifies the certificates.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { startAgent } from '../../support/agent.ts'
import { tail } from '../../support/daemon.ts'
import { importImage, webImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { startPebble } from '../../support/web/pebble.ts'

const timeoutMs = 60_000

const lab = await openLab({ hosts: 1 })
t.teardown(() => lab.close())
const { address } = lab.host(0)
const [pebble, agent] = await Promise.all([startPebble(lab), startAgent(lab.host(0))])
const describe = (): string => tail(agent.log())
await importImage(agent, webImage('1.0'))
await pebble.setAddresses('wiki.corp.internal', [address])
await agent.mustCli('swarm', 'init', '--acme', pebble.directoryUrl, '--acme-email', 'a@example.com')

async function create(service: string, ...labels: readonly string[]): Promise<void> {
  const flags = ['--detach', '--name', service, ...labels.flatMap((label) => ['--label', label])]
  await agent.mustCli('service', 'create', ...flags, 'nigelpoulton/ddd-web:1.0')
}

function fileOf(name: string, text: string): string {
  writeFileSync(join(lab.directory, name), text)
  return join(lab.directory, name)
}

/** Returns curl's exit code for a client that trusts only the roots in this file. */
async function visit(name: string, rootPath: string): Promise<number | null> {
  const curl = ['curl', '-fsS', '--noproxy', '*', '--max-time', '20', '--cacert', rootPath]
  return (await lab.runOnSwitch([...curl, '--connect-to', `::${address}:`, `https://${name}/`]))
    .code
}

async function untilTrusted(name: string, rootPath: string): Promise<void> {
  const what = `trusted certificate of ${name}`
  await waitFor({ what, timeoutMs, describe }, async () => (await visit(name, rootPath)) === 0)
}

async function untilPrinted(pattern: RegExp, ...words: readonly string[]): Promise<void> {
  await waitFor({ what: `output ${pattern}`, timeoutMs, describe }, async () => {
    const { stdout, stderr } = await agent.cli(...words)
    return pattern.test(stdout + stderr)
  })
}

t.test('a private ACME server is trusted by a flag, and certifies a private name', async (t) => {
  await create('wiki', 'skep.host=wiki.corp.internal', 'skep.host.https=acme')
  await create('panel', 'skep.host=panel.lan')
  await untilPrinted(/not trusted; .* --acme-ca FILE/, 'host', 'ls')
  const invalid = await agent.cli('swarm', 'update', '--acme-ca', fileOf('empty.pem', ''))
  t.match(invalid.stderr, /--acme-ca: .*empty.pem has no certificate/)
  await agent.mustCli('swarm', 'update', '--acme-ca', pebble.trustPath)
  await untilTrusted('wiki.corp.internal', pebble.rootPath)
  t.match((await agent.cli('host', 'retry', 'panel.lan')).stderr, /--acme-private/)
  t.equal(pebble.countOrders(), 1)
})

t.test('a new contact address is sent to the existing account', async (t) => {
  await agent.mustCli('swarm', 'update', '--acme-email', 'b@example.com')
  const what = 'update of the account'
  await waitFor({ what, timeoutMs, describe }, () => agent.log().includes('acme.contact-updated'))
  t.equal(pebble.countOrders(), 1)
})

t.test('a client that has both roots keeps working during a rotation', async (t) => {
  const oldPath = fileOf('old.pem', await agent.mustCli('host', 'ca'))
  await untilTrusted('panel.lan', oldPath)
  const bothPath = fileOf('both.pem', await agent.mustCli('host', 'ca', '--rotate'))
  t.same([await visit('panel.lan', oldPath), await visit('panel.lan', bothPath)], [0, 0])
  await untilPrinted(/rotation of the internal CA is not finished/, 'status')
  const newPath = fileOf('new.pem', await agent.mustCli('host', 'ca', '--finish'))
  await untilTrusted('panel.lan', newPath)
  t.same([await visit('panel.lan', oldPath), await visit('panel.lan', bothPath)], [60, 0])
  t.notMatch((await agent.cli('status')).stdout, /internal CA/)

  const lastRoot = await agent.mustCli('host', 'ca', '--rotate', '--compromised')
  await untilTrusted('panel.lan', fileOf('last.pem', lastRoot))
  t.equal(await visit('panel.lan', bothPath), 60, 'a replacement takes one step')
})

t.test('the cluster-wide switch moves private names to the ACME server', async (t) => {
  await pebble.setAddresses('panel.lan', [address])
  await agent.mustCli('swarm', 'update', '--acme-private')
  await untilTrusted('panel.lan', pebble.rootPath)
  t.equal(pebble.countOrders(), 2)
})
