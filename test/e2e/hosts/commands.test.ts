// Tests the messages about host names that real agents print: in the Docker CLI, for a port that
// another program uses, for a firewall, and on a locked manager. It also runs the new commands
// against the released agent.

import { join } from 'node:path'
import t from 'tap'
import { run } from '../../../scripts/process.ts'
import { agentCommand, startAgent } from '../../support/agent.ts'
import { docker } from '../../support/docker-cli.ts'
import { openLab } from '../../support/lab.ts'
import { releasedCommand, releasedSkipReason, selectReleases } from '../../support/released.ts'
import { waitFor } from '../../support/wait.ts'
import { startPebble } from '../../support/web/pebble.ts'
import { formCluster } from '../support/cluster.ts'

const image = 'nigelpoulton/ddd-web:1.0'
const lab = await openLab({ hosts: 1 })
t.teardown(() => lab.close())
const pebble = await startPebble(lab)
const cluster = await formCluster(lab, {
  managers: 1,
  workers: 0,
  initFlags: ['--acme', pebble.directoryUrl],
  agents: () => ({ env: pebble.env }),
})
const [host, agent] = [lab.host(0), cluster.agent(0)]
await pebble.setAddresses('shop.example', [host.address])

/** Repeats the command until its standard error satisfies `isSo`, and returns that text. */
function awaitWarnings(line: string, isSo: (text: string) => boolean): Promise<string> {
  let text = ''
  return waitFor(
    { what: `expected warnings of ${line}`, timeoutMs: 120_000, describe: () => text },
    async () => {
      text = (await agent.cli(...line.split(' '))).stderr
      return isSo(text) ? `${text} ` : undefined
    },
  )
}

t.test(
  "the Docker CLI shows that the first host name accepts the CA's terms of service",
  async (t) => {
    const { code, stderr } = await docker(
      ...([{ host: agent.url }, 'service', 'create', '--detach', '--no-resolve-image'] as const),
      ...['--name', 'shop', '--label', 'skep.host=shop.example', image],
    )
    t.equal(code, 0)
    t.match(
      stderr,
      /^Certificates will be requested from 10\.99\.0\.1, .* accepts its terms of service/,
    )
    await waitFor({ what: 'certificate', timeoutMs: 120_000 }, async () =>
      /^shop\.example +shop:8080 +until /m.test(await agent.mustCli('host', 'ls')),
    )
  },
)

t.test('a warning reports that another program uses port 443 until the port is free', async (t) => {
  await agent.stop()
  const other = host.start('other', ['busybox', 'httpd', '-f', '-p', '443'])
  await waitFor({ what: 'other program', timeoutMs: 60_000 }, async () =>
    /:443\b/.test((await host.run(['ss', '-ltn'])).stdout),
  )
  await agent.start()
  t.match(
    await awaitWarnings('host ls', (text) => text.includes('443')),
    /^WARNING: node n1: port 443\/tcp is in use by another program/,
  )
  const { stderr } = await agent.cli('service', 'ps', 'shop')
  t.match(stderr, /^WARNING: node n1, service shop: .*443.*\n$/)
  await other.kill()
  await awaitWarnings('host ls', (text) => text === '')
})

t.test('info reports ports 80 and 443 if the firewall has no rule for them', async (t) => {
  const chain =
    'chain input { type filter hook input priority 0; policy drop; tcp dport { 80, 2377 } accept; }'
  await host.run(['nft', `table inet filter { ${chain}; }`])
  const { stderr } = await agent.cli('info')
  await host.run(['nft', 'delete table inet filter'])
  t.same(stderr.match(/(?<=firewall has no rule that allows port )\d+/g), ['443'])
})

t.test('a locked manager reports that it does not serve HTTPS', async (t) => {
  await agent.mustCli('swarm', 'update', '--autolock=true')
  const key = await agent.mustCli('swarm', 'unlock-key', '-q')
  await agent.restart()
  t.match((await agent.cli('info')).stderr, 'is locked, so it cannot serve HTTPS for shop.example')
  t.match(await agent.cli('host', 'ls'), { code: 1, stderr: /needs to be unlocked/ })
  t.has(await agent.cliWith(key, 'unlock'), { code: 0 })
  await awaitWarnings('info', (text) => !text.includes('HTTPS'))
})

for (const release of selectReleases('521d9f5')) {
  t.test(
    'the CLI reports that the released agent is too old for host names',
    { skip: await releasedSkipReason(release) },
    async (t) => {
      await agent.stop()
      agent.wipe()
      const command = await releasedCommand(join(lab.directory, 'released'), release)
      for (const engine of [cluster.engines[0], undefined]) {
        const how = engine === undefined ? { flags: ['--runtime', 'embedded'] } : { engine }
        const old = await startAgent(host, { command, ...how })
        const [program = '', ...words] = [...agentCommand(), '--host', old.url]
        for (const line of ['host ls', 'swarm init --acme off']) {
          const ended = await run(program, [...words, ...line.split(' ')], { timeoutMs: 120_000 })
          t.match(ended, { code: 1, stderr: /too old to support host names: upgrade it/ }, line)
        }
        await old.stop()
        old.wipe()
      }
    },
  )
}
