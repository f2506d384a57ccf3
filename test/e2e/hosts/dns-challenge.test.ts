// Tests the dns-01 challenge with the real executable. Pebble and Knot run on the lab's switch, and
// the zone has no address records for the sites.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { startAgent } from '../../support/agent.ts'
import { tail } from '../../support/daemon.ts'
import { importImage, webImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { startKnot } from '../../support/web/knot.ts'
import { startPebble, switchAddress } from '../../support/web/pebble.ts'

const lab = await openLab({ hosts: 1 })
t.teardown(() => lab.close())
const [knot, pebble] = await Promise.all([
  startKnot(lab, { address: switchAddress, zones: { 'shop.example': [] } }),
  startPebble(lab, { dnsPort: 8_053, dnsServer: `${switchAddress}:53` }),
])
const agent = await startAgent(lab.host(0), { env: pebble.env })
await importImage(agent, webImage('1.0'))
await agent.mustCli('swarm', 'init')
await agent.mustCli('swarm', 'update', '--acme', pebble.directoryUrl)

const stack = `
services:
  web:
    image: nigelpoulton/ddd-web:1.0
    deploy:
      labels:
        skep.host: "shop.example,*.shop.example,www.shop.example"
        skep.host.https: dns:provider
secrets:
  provider:
    file: ./dns.env
`
const wrongSecret = btoa('a wrong TSIG secret')

async function deploy(tsigSecret: string): Promise<void> {
  const lines = [`NAMESERVER=${switchAddress}`, 'TSIG_KEY=sha256-key', `TSIG_SECRET=${tsigSecret}`]
  const { directory } = lab.host(0)
  writeFileSync(join(directory, 'dns.env'), lines.map((line) => `RFC2136_${line}\n`).join(''))
  writeFileSync(join(directory, 'stack.yml'), stack)
  await agent.mustCli('stack', 'deploy', '--detach', '-c', join(directory, 'stack.yml'), 'shop')
}

function awaitOutput(command: readonly string[], expected: RegExp): Promise<string> {
  const describe = (): string => tail(agent.log())
  return waitFor(
    { what: String(expected), timeoutMs: 60_000, everyMs: 200, describe },
    async () => {
      const { stdout, stderr } = await agent.cli(...command)
      if (!expected.test(stdout + stderr)) throw new Error(stdout + stderr)
      return stdout + stderr
    },
  )
}

t.test('host ls and status explain wrong credentials without showing them', async (t) => {
  await deploy(wrongSecret)
  const remedy = /secret shop_provider, because .*\(BADSIG\): check RFC2136_TSIG_SECRET/
  const outputs = [
    await awaitOutput(['host', 'ls'], remedy),
    await awaitOutput(['status'], /BADSIG/),
  ]
  t.comment(outputs.join('\n'))
  outputs.push(await agent.mustCli('host', 'inspect', 'shop.example'), agent.log())
  t.notMatch(outputs.join(), wrongSecret)
})

t.test('a corrected secret yields certificates for a name and its wildcard', async (t) => {
  await deploy(knot.secret)
  t.comment(await awaitOutput(['host', 'ls'], /(?:shop\.example .* {2}until \d{4}-.*\n.*){3}/))
  for (const name of ['shop.example', 'www.shop.example', 'tenant.shop.example']) {
    const curl = ['curl', '-fsS', '--noproxy', '*', '--max-time', '20', '--cacert', pebble.rootPath]
    const page = await waitFor({ what: `https://${name}`, timeoutMs: 60_000 }, async () => {
      const way = ['--connect-to', `::${lab.host(0).address}:`, `https://${name}/`]
      const { code, stdout, stderr } = await lab.runOnSwitch([...curl, ...way])
      if (code !== 0) throw new Error(stderr)
      return stdout
    })
    t.match(page, 'ddd-web version 1.0')
  }
  t.same(await knot.texts('_acme-challenge.shop.example'), [])
  t.notMatch(agent.log(), knot.secret)
  t.notMatch(agent.log(), /acme\.(nodes-silent|dns-record-unconfirmed)/)
})

t.test('--acme-dns validates a name that has no label for it', async (t) => {
  await agent.mustCli('swarm', 'update', '--acme-dns', 'shop_provider')
  const label = ['--label', 'skep.host=wiki.eu.shop.example:80', '--replicas', '0', '--detach']
  await agent.mustCli('service', 'create', ...label, 'nigelpoulton/ddd-web:1.0')
  await t.resolves(awaitOutput(['host', 'ls'], /wiki\.eu\.shop\.example .* {2}until \d{4}-/))
})
