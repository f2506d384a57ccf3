// Tests how `node ls`, `node inspect`, `info` and `version` show the agent's version.

import t from 'tap'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

function node(name: string, Agent?: { readonly Version: string; readonly Commit?: string }) {
  return {
    ID: `${name}-id`,
    Status: { State: 'ready' },
    Spec: { Availability: 'active' },
    Description: { Hostname: name, Engine: { EngineVersion: '28.0.1' } },
    ...(Agent === undefined ? {} : { Agent }),
  }
}

async function list(nodes: readonly unknown[], ...more: readonly string[]): Promise<string> {
  const server = await startApiServer({
    'GET /nodes': () => ({ body: nodes }),
    'GET /info': () => ({ body: { Swarm: { NodeID: 'a-id' } } }),
  })
  const { out } = await run(['-H', server.host, 'node', 'ls', ...more])
  await server.close()
  return out
}

t.test(
  'node ls shows the version column only if a node is behind, and marks that node',
  async (t) => {
    const newest = { Version: '0.10.0', Commit: '1a2b3c4d5e6f' }
    const mixed = await list([node('a', newest), node('b', { Version: '0.9.1' }), node('c')])
    const lines = mixed.split('\n').map((line) => line.trimEnd())
    t.match(lines[0], /ENGINE VERSION +AGENT VERSION$/)
    t.match(lines[1], /28\.0\.1 +0\.10\.0$/)
    t.match(lines[2], /28\.0\.1 +0\.9\.1 \(behind\)$/)
    t.match(lines[3], /28\.0\.1$/, 'the column is empty for an unknown version')
    t.notMatch(await list([node('a', newest), node('b', newest)]), 'AGENT')
    t.equal(await list([node('a', newest)], '--format', '{{.AgentVersion}}'), '0.10.0\n')
  },
)

t.test('node inspect, info and version show the version and the commit', async (t) => {
  const Agent = { Version: '0.2.0', Commit: '1a2b3c4d5e6f' }
  const server = await startApiServer({
    'GET /nodes/': () => ({ body: node('a', Agent) }),
    'GET /nodes': () => ({ body: [node('a', Agent)] }),
    'GET /info': () => ({ body: { Agent } }),
  })
  t.teardown(server.close)
  const at = async (...line: readonly string[]) => (await run(['-H', server.host, ...line])).out
  t.match(await at('node', 'inspect', '--pretty', 'a'), /^Agent Version:\t\t0\.2\.0, commit 1a2b/m)
  t.match(await at('info'), /^ Agent Version: 0\.2\.0, commit 1a2b3c4d5e6f$/m)
  t.match(await at('version'), /^ Git commit: +\w+$/m)
})
