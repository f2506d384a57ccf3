// Tests the Docker client against a fake engine, covering API versions, errors and lost
// connections.

import { mkdtempSync, rmSync } from 'node:fs'
import { createServer, type IncomingMessage, type Server, type ServerResponse } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { DockerClient } from '../../../../agent/containers/docker/docker-client.ts'
import { parseJsonLines } from '../../../../agent/containers/json-lines.ts'

const never = new AbortController().signal

type Handle = (request: IncomingMessage, response: ServerResponse) => void

interface FakeEngine {
  readonly client: DockerClient
  readonly server: Server
  /** The method and path of each request, except pings. */
  readonly asked: string[]
}

/** Starts a fake engine that reports the given API version and responds with `handle`. */
async function fakeEngine(
  t: Test,
  version: string | undefined,
  handle: Handle,
): Promise<FakeEngine> {
  const directory = mkdtempSync(join(tmpdir(), 'skep-engine-'))
  const socket = join(directory, 's')
  const asked: string[] = []
  const server = createServer((request, response) => {
    if (request.url === '/_ping') {
      if (version !== undefined) response.setHeader('api-version', version)
      response.end('OK')
      return
    }
    asked.push(`${request.method} ${request.url}`)
    handle(request, response)
  })
  await new Promise<void>((resolve) => server.listen(socket, resolve))
  const client = new DockerClient(socket)
  t.teardown(async () => {
    await client.close()
    server.closeAllConnections()
    server.close()
    rmSync(directory, { recursive: true })
  })
  return { client, server, asked }
}

const info = { method: 'GET', path: '/info' } as const

t.test('the client uses the lower of both API versions and negotiates it once', async (t) => {
  const rows = [
    { engine: '1.24', want: '1.24' },
    { engine: '1.41', want: '1.41' },
    { engine: '1.44', want: '1.44' },
    { engine: '1.52', want: '1.44' },
    { engine: undefined, want: '1.24' },
  ]
  for (const { engine, want } of rows) {
    const { client, asked } = await fakeEngine(t, engine, (_request, response) =>
      response.end('{}'),
    )
    await client.call(info, never)
    await client.call({ ...info, version: '1.45' }, never)
    const above = engine === '1.52' ? '1.45' : want
    // A newer engine may have dropped the agent's version, so its minimum is queried first.
    const first = engine === '1.52' ? ['GET /version'] : []
    t.strictSame(asked, [...first, `GET /v${want}/info`, `GET /v${above}/info`])
  }
})

t.test('engine information is cached until the engine restarts', async (t) => {
  const { client, asked } = await fakeEngine(t, '1.44', (_request, response) =>
    response.end('{"DockerRootDir":"/srv"}'),
  )
  for (let time = 0; time < 3; time++) t.match(await client.setup(never), { DockerRootDir: '/srv' })
  t.strictSame(asked, ['GET /v1.44/info'])
  client.forgetEngine()
  await client.setup(never)
  t.equal(asked.length, 2)
})

t.test("the client uses the engine's minimum API version if its own is too old", async (t) => {
  const { client, asked } = await fakeEngine(t, '1.54', (_request, response) =>
    response.end('{"MinAPIVersion":"1.50"}'),
  )
  await client.call(info, never)
  t.strictSame(asked, ['GET /version', 'GET /v1.50/info'])
})

t.test('an engine that is too old is rejected with the required version', async (t) => {
  const { client } = await fakeEngine(t, '1.23', (_request, response) => response.end('{}'))
  await t.rejects(client.call(info, never), {
    code: 'engine',
    message: /supports API 1.23, but this agent needs 1.24 or newer; upgrade Docker/,
  })
})

t.test('query parameters and JSON bodies are encoded correctly', async (t) => {
  let body = ''
  const { client, asked } = await fakeEngine(t, '1.41', (request, response) => {
    request.on('data', (chunk) => {
      body += chunk
    })
    request.on('end', () => response.end('{"Id":"x"}'))
  })
  const query = { name: 'a b', all: true, none: undefined, filters: { label: ['x=y'] } }
  const answer = await client.call({ method: 'POST', path: '/x', query, body: { A: 1 } }, never)
  t.strictSame(answer, { Id: 'x' })
  t.equal(body, '{"A":1}')
  const filters = encodeURIComponent('{"label":["x=y"]}')
  t.strictSame(asked, [`POST /v1.41/x?name=a%20b&all=true&filters=${filters}`])
})

t.test("error responses keep the engine's message", async (t) => {
  const rows = [
    { status: 400, code: 'invalid-argument' },
    { status: 404, code: 'not-found' },
    { status: 409, code: 'conflict' },
    { status: 500, code: 'engine' },
    { status: 503, code: 'engine' },
  ]
  for (const { status, code } of rows) {
    const { client } = await fakeEngine(t, '1.41', (_request, response) => {
      response.writeHead(status).end('{"message":"the words"}')
    })
    await t.rejects(client.call(info, never), { code, message: 'the words', detail: { status } })
  }
  const { client } = await fakeEngine(t, '1.41', (_request, response) => {
    response.writeHead(502).end('<html>')
  })
  await t.rejects(client.call(info, never), {
    code: 'engine',
    message: 'GET /info: Docker responded with status 502',
  })
})

t.test('a response with invalid JSON is an error, but an empty response is not', async (t) => {
  const { client } = await fakeEngine(t, '1.41', (request, response) => {
    response.end(request.url?.endsWith('info') === true ? 'hello' : '')
  })
  await t.rejects(client.call(info, never), { code: 'engine', message: /not valid JSON: hello/ })
  t.equal(await client.call({ method: 'POST', path: '/start' }, never), undefined)
})

t.test('an engine that is missing or disconnects during a response is unavailable', async (t) => {
  const absent = new DockerClient('/no/such/socket')
  t.teardown(() => absent.close())
  await t.rejects(absent.call(info, never), {
    code: 'unavailable',
    message:
      /cannot connect to Docker at \/no\/such\/socket \(no such file or directory\); start Docker/,
  })
  const halves: ServerResponse[] = []
  const { client } = await fakeEngine(t, '1.41', (_request, response) => {
    response.write('{"half":')
    halves.push(response)
  })
  const { body } = await client.stream(info, never)
  const reader = body[Symbol.asyncIterator]()
  t.match(await reader.next(), { done: false })
  halves.pop()?.destroy()
  await t.rejects(reader.next(), { code: 'unavailable' })
  const asked = client.call(info, never)
  while (halves.length === 0) await new Promise(setImmediate)
  // Wait until the client has read the first bytes of the response.
  for (let turn = 0; turn < 20; turn++) await new Promise(setImmediate)
  halves.pop()?.destroy()
  await t.rejects(asked, { code: 'unavailable' })
})

t.test("an aborted call rejects with the signal's reason", async (t) => {
  const { client } = await fakeEngine(t, '1.41', (_request, response) => void response.write(' '))
  const controller = new AbortController()
  const asked = client.call(info, controller.signal)
  controller.abort(new Error('enough'))
  await t.rejects(asked, { message: 'enough' })
  await t.rejects(client.call(info, controller.signal), { message: 'enough' })
})

t.test('slow calls do not wait for one another', async (t) => {
  const waiting: ServerResponse[] = []
  const { client } = await fakeEngine(t, '1.41', (request, response) => {
    if (request.method === 'GET') response.end('{}')
    else if (waiting.push(response) === 20) for (const one of waiting) one.end('{}')
  })
  const slow = Array.from({ length: 20 }, () =>
    client.slowCall({ method: 'POST', path: '/stop' }, never),
  )
  t.strictSame(await client.call(info, never), {})
  await Promise.all(slow)
})

t.test('an endless response is rejected at the size limit', async (t) => {
  const { client } = await fakeEngine(t, '1.44', (_request, response) => {
    const more = (): void => {
      while (!response.destroyed && response.write(Buffer.alloc(1_000_000, 'x')));
    }
    response.on('drain', more)
    more()
  })
  await t.rejects(client.call(info, never), {
    code: 'engine',
    message: /is larger than 67108864 bytes/,
  })
  const { body } = await client.stream({ method: 'GET', path: '/events' }, never)
  const read = async (): Promise<void> => {
    for await (const _line of parseJsonLines(body));
  }
  await t.rejects(read(), { code: 'damaged-data', message: /a JSON line of more than/ })
})

t.test('a request that cannot be sent is not reported as an engine failure', async (t) => {
  const { client } = await fakeEngine(t, '1.44', (request, response) => {
    request.resume().on('end', () => response.end('{}'))
  })
  const load = { method: 'POST', path: '/images/load' } as const
  async function* broken(): AsyncIterable<Uint8Array> {
    yield Buffer.from('a')
    throw Object.assign(new Error('ENOENT: no such file'), { code: 'ENOENT' })
  }
  await t.rejects(client.slowCall({ ...load, source: broken() }, never), {
    code: 'invalid-argument',
    message: /cannot read the data to send to Docker: no such file/,
  })
  const headers = { 'x-registry-auth': 'a\nb' }
  await t.rejects(client.call({ ...info, headers }, never), { code: 'invalid-argument' })
})
