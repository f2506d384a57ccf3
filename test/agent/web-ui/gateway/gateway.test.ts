// Runs the gateway with its real server process, and checks that a bug on either side fails only one request.

import { createServer, type IncomingMessage, request } from 'node:http'
import { PassThrough } from 'node:stream'
import t from 'tap'
import { systemClock as clock } from '../../../../agent/base/clock.ts'
import { openLocalMux } from '../../../../agent/peers/local-mux.ts'
import { asDuplex } from '../../../../agent/peers/stream-duplex.ts'
import { Gateway } from '../../../../agent/web-ui/gateway/gateway.ts'
import { makeSession } from '../../../../agent/web-ui/gateway/session.ts'
import { asId, type CredentialId } from '../../../../core/base/id.ts'
import { reportedFeatures } from '../../../../core/schedule/features.ts'
import { open } from '../../../core/machine/support/one-service.ts'
import { lookAt } from '../../../support/ui.ts'
import { waitFor } from '../../../support/wait.ts'

t.test('a bug is reported, and the stream of another client continues', async (t) => {
  const cluster = open()
  cluster.plugins = reportedFeatures('docker')
  cluster.startWorker('n1')
  cluster.advance(1_000)
  cluster.submit({ type: 'web-ui.enable', domain: 'ui.lan' })
  const key = { name: 'a', rights: { role: 'read' }, secretHash: 'a'.repeat(64) } as const
  const id = asId<CredentialId>(cluster.submit({ type: 'key.create', ...key }).id)
  const cookie = `__Host-skep=${makeSession(cluster.view, id, cluster.nowMs)}`

  // The server trusts the API's responses, so `null` causes a TypeError there.
  const events = new PassThrough()
  const api = createServer(({ url = '' }, response) => {
    if (url.includes('/events')) events.pipe(response)
    else if (!url.includes('follow')) response.end('null')
  })
  const [bugs, failures]: [string[], unknown[]] = [[], []]
  const gateway = new Gateway({
    clock: { ...clock, after: () => () => undefined },
    signal: new AbortController().signal,
    fail: (error) => failures.push(error),
    onBug: (error) => bugs.push(error.stack),
    log: () => undefined,
    node: { stale: () => cluster, leaderTime: () => cluster },
    admit: async () => id,
    serveScoped: async (connection, { address }) => {
      if (address === '192.0.2.2') throw new TypeError('injected')
      api.emit('connection', connection)
    },
  })
  const [up, down] = [new PassThrough(), new PassThrough()]
  const onStream = gateway.serve.bind(gateway)
  const agent = openLocalMux({ input: up, output: down, isAgent: true, clock, onStream })
  const proxy = openLocalMux({ input: down, output: up, isAgent: false, clock, onStream })
  t.teardown(async () => {
    for (const mux of [agent, proxy]) mux.destroy()
    await gateway.close()
  })
  const ask = async (path: string, address = '192.0.2.1'): Promise<IncomingMessage> => {
    const stream = proxy.openStream('client', { header: { client: { address } } })
    await stream.read()
    const headers = { cookie, host: 'ui.lan', 'x-forwarded-proto': 'https' }
    const createConnection = () => asDuplex(stream, new Uint8Array(0))
    return new Promise((resolve, reject) => {
      request({ path, headers, createConnection }, resolve).on('error', reject).end()
    })
  }

  const other = lookAt(await ask('/stream'))
  t.equal((await ask('/ports?service=web')).statusCode, 500)
  await waitFor({ what: 'the report', timeoutMs: 60_000 }, () => bugs.length > 0)
  t.equal((await ask('/stacks', '192.0.2.2')).statusCode, 503, 'the connection to the API is lost')
  t.match(bugs, [/^TypeError: .*server\/routes\.ts/s, /^TypeError: injected/])
  events.write('{}\n')
  await other.next('an event', ({ type }) => type === 'event')
  t.same(failures, [])
})
