// Tests DNS on an internal network with a Docker Engine whose resolver does not forward queries. No
// Debian release ships such an engine, so a proxy in front of a real engine reports the version of
// an affected release.

import { once } from 'node:events'
import { createServer, request } from 'node:http'
import { join } from 'node:path'
import { json } from 'node:stream/consumers'
import t from 'tap'
import { startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 1 })
t.teardown(() => lab.close())
const host = lab.host(0)
const engine = await startEngine(host)
await importImage(engine, shellImage())

const proxy = createServer((incoming, answer) => {
  const { method, url: path = '', headers } = incoming
  const ask = request({ socketPath: engine.socket, method, path, headers }, async (reply) => {
    if (path.endsWith('/info')) {
      answer.end(JSON.stringify({ ...Object(await json(reply)), ServerVersion: '25.0.8' }))
      return
    }
    answer.writeHead(reply.statusCode ?? 500, reply.headers).flushHeaders()
    reply.pipe(answer)
  })
  ask.on('error', () => answer.destroy())
  answer.on('close', () => ask.destroy())
  incoming.pipe(ask)
})
const socket = join(host.directory, 'proxy.sock')
await once(proxy.listen(socket), 'listening')
t.teardown(() => proxy.close().closeAllConnections())

t.test(
  'a task that has only internal networks uses the gateway as its resolver from the start',
  async (t) => {
    const flags = ['--runtime', 'docker', '--docker-host', `unix://${socket}`]
    const agent = await startAgent(host, { flags })
    await agent.mustCli('init')
    const network = ['network', 'create', '--driver', 'overlay', '--subnet']
    await agent.mustCli(...network, '10.30.0.0/24', '--internal', 'inner')
    await agent.mustCli(...network, '10.31.0.0/24', 'outer')
    const create = ['service', 'create', '--network', 'inner', '--name']
    await agent.mustCli(...create, 'db', '--update-monitor=1ms', 'skep/shell:1')
    const script = 'ping -c 1 tasks.db; cat /etc/resolv.conf; echo done; sleep 1000'
    const outputOf = async (name: string, ...more: readonly string[]): Promise<string> => {
      await agent.mustCli(...create, name, '--detach', ...more, 'skep/shell:1', 'sh', '-c', script)
      return waitFor(
        { what: `the output of ${name}`, timeoutMs: 120_000, everyMs: 500 },
        async () => {
          const text = await agent.mustCli('service', 'logs', '--raw', name)
          return text.includes('done') && text
        },
      )
    }
    const inside = await outputOf('inside')
    t.match(inside, 'PING tasks.db (10.30.0.')
    t.match(inside, 'nameserver 10.30.0.1\n')
    t.match(await outputOf('both', '--network', 'outer'), 'nameserver 127.0.0.11\n')
  },
)
