// Tests the classification of a plaintext client's first bytes. client-hello.test.ts covers TLS.

import { runInNewContext } from 'node:vm'
import t from 'tap'
import { encodeProxyHeader } from '../../../net/balance/proxy-protocol.ts'
import { readFirstBytes } from '../../../net/web/first-bytes.ts'

const shared = { scheme: 'http', isProxy: false, isShared: true } as const
type Port = Parameters<typeof readFirstBytes>[1]

function read(text: string, port: Partial<Port> = {}): string {
  const first = readFirstBytes(Buffer.from(text, 'latin1'), { ...shared, ...port })
  if (first === undefined) return 'more'
  return [first.protocol, first.name, first.proxy?.length].filter(Boolean).join(' ')
}

t.test(
  'the first bytes determine the protocol, and on a shared port also the host name',
  async (t) => {
    const line = 'GET / HTTP/1.1\r\n'
    const table = [
      ['P', 'more', 'more'],
      ['PRI * HTTP/2.0\r\n', 'http2', 'http2'],
      ['PU', 'more', 'http1'],
      [`${line}Host: a.te`, 'more', 'http1'],
      [`\r\n\r\n${line}X: y\r\nhOST:\tA.test:80 \r\n`, 'http1 a.test', 'http1'],
      ['GET / HTTP/1.0\nHost: a.test\n\n', 'http1 a.test', 'http1'],
      [`${line}X-Host: a.test\r\n\r\nHost: a.test\r\n`, 'http1', 'http1'],
      [`${line}Host:\r\n\r\n`, 'http1', 'http1'],
      [`${line}X: ${'a'.repeat(40_000)}`, 'http1', 'http1'],
      ['SSH-2.0-x\r\n', 'other', 'http1'],
      ['\x16\x03\x01', 'other', 'other'],
    ] as const
    for (const [text, ...want] of table) {
      t.strictSame(
        [read(text), read(text, { isShared: false })],
        want,
        JSON.stringify(text.slice(0, 60)),
      )
    }
    t.equal(read(line, { scheme: 'https' }), 'other')
  },
)

t.test('a PROXY header is optional, and is read only from trusted load balancers', async (t) => {
  const request = 'POST / HTTP/1.1\r\nHost: a.test\r\n'
  const pair = {
    source: { address: '192.0.2.1', port: 1 },
    destination: { address: '192.0.2.2', port: 80 },
  }
  for (const version of ['v1', 'v2'] as const) {
    const header = encodeProxyHeader(version, pair).toString('latin1')
    const text = header + request
    const early = Array.from(text, (_, size) => read(text.slice(0, size), { isProxy: true }))
    t.strictSame([...new Set(early)], ['more'])
    t.equal(read(text, { isProxy: true }), `http1 a.test ${header.length}`)
    t.equal(readFirstBytes(Buffer.from(text, 'latin1'), shared)?.proxy, undefined)
  }
  t.equal(read(request, { isProxy: true }), 'http1 a.test')
})

t.test('a Host header of spaces that arrives slowly does not take quadratic time', async (t) => {
  const text = `GET / HTTP/1.1\r\nHost:${' '.repeat(32_000)}`
  // A backtracking match would take 10^11 steps here, and a linear one takes 10^7.
  const drip = (): string[] => Array.from({ length: 200 }, (_, at) => read(text + ' '.repeat(at)))
  t.strictSame([...new Set(runInNewContext('drip()', { drip }, { timeout: 30_000 }))], ['more'])
})
