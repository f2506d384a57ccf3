// Tests that invalid requests change nothing and are rejected with the field, the value and the
// limit. It also tests that concurrent clients each get the correct response.

import { connect } from 'node:net'
import { text } from 'node:stream/consumers'
import t from 'tap'
import { limits } from '../../../core/base/limits.ts'
import { type Json, serviceBody, startCluster } from './api.ts'

const api = await startCluster()
t.teardown(api.close)

/** Returns a service body with `value` at a path such as "TaskTemplate.ContainerSpec.Env". */
function withPart(path: string, value: unknown): Json {
  const body = serviceBody('bad')
  const keys = path.split('.')
  const last = keys.pop() ?? ''
  let at: Json = body
  for (const key of keys) at = at[key] ??= {}
  at[last] = value
  return body
}

const container = 'TaskTemplate.ContainerSpec'

t.test('an invalid service is rejected with the path of the invalid field', async (t) => {
  const rows: readonly { readonly at: string; readonly value: unknown; readonly want: RegExp }[] = [
    { at: 'Name', value: 'a'.repeat(64), want: /63/ },
    { at: 'Name', value: 7, want: /Spec\.Name: must be a string, but is a number/ },
    { at: 'Labels', value: ['a'], want: /Spec\.Labels: must be/ },
    { at: 'Labels', value: { a: 'b'.repeat(70_000) }, want: /65536/ },
    {
      at: `${container}.Env`,
      value: ['A=1', 2],
      want: /ContainerSpec\.Env\[1\]: must be a string/,
    },
    { at: `${container}.Env`, value: Array(10_001).fill('A=1'), want: /10000/ },
    { at: `${container}.Mounts`, value: [{ Type: 'floppy' }], want: /invalid MountType: "floppy"/ },
    { at: `${container}.Image`, value: 'UPPER:1', want: /UPPER/ },
    { at: 'Mode.Replicated.Replicas', value: -1, want: /Replicas: must be an integer from 0/ },
    { at: 'Mode.Replicated.Replicas', value: 1e9, want: /10000/ },
    { at: 'Mode.Replicated.Replicas', value: 1.5, want: /must be an integer.*is 1\.5/ },
    { at: 'Mode.Global', value: {}, want: /only one service mode/ },
    { at: 'EndpointSpec.Ports', value: [{ TargetPort: 99_999 }], want: /99999/ },
    { at: 'TaskTemplate', value: 'x', want: /Spec\.TaskTemplate: must be/ },
  ]
  for (const { at, value, want } of rows) {
    const answer = await api.ask('POST', '/services/create', withPart(at, value))
    t.equal(answer.status, 400, at)
    t.match(JSON.parse(answer.body).message, want, at)
  }
  t.same(await api.json('GET', '/services'), [])
})

t.test('an unpaired surrogate is replaced, as in Docker', async (t) => {
  const body = JSON.stringify(serviceBody('half')).replace('"team":"half"', '"a\\ud800":"\\udc00b"')
  t.equal((await api.ask('POST', '/services/create', body)).status, 201)
  t.same((await api.json('GET', '/services/half')).Spec.Labels, { 'a\ufffd': '\ufffdb' })
  t.equal((await api.ask('DELETE', '/services/half')).status, 200)
})

t.test('an unknown field is ignored, as in Docker', async (t) => {
  const answer = await api.ask('POST', '/services/create', withPart('Colour', 'red'))
  t.equal(answer.status, 201)
  t.equal((await api.ask('DELETE', '/services/bad')).status, 200)
})

t.test('an oversized body is rejected before it has been fully sent', async (t) => {
  const socket = connect(api.socket).setMaxListeners(0)
  const head = 'POST /services/create HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\n'
  socket.write(`${head}Transfer-Encoding: chunked\r\n\r\n`)
  const chunk = Buffer.from(`10000\r\n${'x'.repeat(0x10000)}\r\n`)
  let sent = 0
  let answer = ''
  socket.on('data', (bytes) => {
    answer += bytes
  })
  socket.on('error', () => undefined)
  const closed = new Promise((resolve) => socket.on('close', resolve))
  while (!socket.destroyed && answer === '' && sent < 4 * limits.requestBytesMax) {
    const hasRoom = socket.write(chunk)
    sent += chunk.length
    if (!hasRoom)
      await new Promise((resolve) => socket.once('drain', resolve).once('close', resolve))
  }
  socket.destroy()
  await closed
  t.match(answer, /^HTTP\/1\.1 413 [\s\S]*over the limit of 4194304 bytes/)
  t.ok(sent < 4 * limits.requestBytesMax, `${sent} bytes were sent`)
})

t.test('only one concurrent update of a version succeeds, and renaming is rejected', async (t) => {
  const { ID: id } = await api.json('POST', '/services/create', serviceBody('one'))
  const { Version } = await api.json('GET', `/services/${id}`)
  const path = `/services/${id}/update?version=${Version.Index}`
  const answers = await Promise.all(
    Array.from({ length: 10 }, (_, at) => api.ask('POST', path, serviceBody('one', at + 2))),
  )
  const won = answers.filter(({ status }) => status === 200)
  t.equal(won.length, 1)
  const lost = answers.filter(({ body }) => body.includes('update out of sequence'))
  t.equal(lost.length, 9)
  const { Version: next } = await api.json('GET', `/services/${id}`)
  const renamed = await api.ask(
    'POST',
    `/services/${id}/update?version=${next.Index}`,
    serviceBody('two'),
  )
  t.match([renamed.status, renamed.body], [501, /renaming services is not supported/])
  await api.ask('DELETE', `/services/${id}`)
})

t.test('hundreds of services can be created concurrently, listed and inspected', async (t) => {
  const names = Array.from({ length: 300 }, (_, at) => `s${at}`)
  const statuses = new Set<number>()
  const waiting = [...names, ...names.slice(0, 50)]
  const client = async (): Promise<void> => {
    for (let name = waiting.pop(); name !== undefined; name = waiting.pop()) {
      const { status } = await api.ask('POST', '/services/create', serviceBody(name, 0))
      statuses.add(status)
    }
  }
  await Promise.all(Array.from({ length: 8 }, client))
  t.same([...statuses].toSorted(), [201, 409])
  const services: Json[] = await api.json('GET', '/services?status=true')
  t.equal(services.length, 300)
  t.equal((await api.json('GET', '/services/s299')).Spec.Name, 's299')
  const filters = encodeURIComponent('{"name":["s29"]}')
  t.equal((await api.json('GET', `/services?filters=${filters}`)).length, 11)
})

t.test('a client that sends its whole body before it reads receives the refusal', async (t) => {
  const rows = [
    [1_300_000, /^HTTP\/1\.1 400 .*"Files has more than the limit of 10000 items/s],
    [6_000_000, /^HTTP\/1\.1 413 .*18000014 bytes, which is over the limit of 8388608/s],
  ] as const
  for (const [count, refusal] of rows) {
    const body = `{"Files":[${'{},'.repeat(count)}{}]}`
    const head = `POST /skep/stacks/app/plan HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\nContent-Length: ${body.length}`
    const socket = connect(api.socket).pause()
    t.teardown(() => socket.destroy())
    t.error(await new Promise((resolve) => socket.write(`${head}\r\n\r\n${body}`, resolve)))
    t.match(await text(socket), refusal)
  }
})

t.test('routes without a schema, and unknown fields, have the same limits', async (t) => {
  const many = { Unknown: Array(100).fill(Array(5_000).fill(0)) }
  for (const path of ['/containers/create', '/volumes/create', '/skep/acme', '/services/create']) {
    t.equal((await api.ask('POST', path, many)).status, 413, path)
    t.match((await api.ask('POST', path, Array(10_001).fill(0))).body, /10000 items/, path)
  }
})

t.test('a long list is sent in pieces, and arrives complete', async (t) => {
  const Data = Buffer.alloc(600_000, 'a').toString('base64')
  for (const Name of 'abcde') await api.json('POST', '/configs/create', { Name, Data })
  const { headers, body } = await api.ask('GET', '/configs')
  t.equal(headers['transfer-encoding'], 'chunked')
  t.equal(JSON.parse(body).filter(({ Spec }: Json) => Spec.Data === Data).length, 5)
})
