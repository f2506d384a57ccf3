// Tests PROXY protocol headers against examples from the specification and from HAProxy.

import t from 'tap'
import { encodeProxyHeader, parseProxyHeader } from '../../../net/balance/proxy-protocol.ts'

const signature = '0d0a0d0a000d0a515549540a'
const pair4 = {
  source: { address: '192.168.0.1', port: 56_324 },
  destination: { address: '192.168.0.11', port: 443 },
}
const pair6 = {
  source: { address: '2001:db8::7', port: 56_324 },
  destination: { address: 'fd00::1', port: 443 },
}

const headers = [
  {
    name: 'text, IPv4',
    version: 'v1',
    pair: pair4,
    bytes: Buffer.from('PROXY TCP4 192.168.0.1 192.168.0.11 56324 443\r\n'),
  },
  {
    name: 'text, IPv6',
    version: 'v1',
    pair: pair6,
    bytes: Buffer.from('PROXY TCP6 2001:db8::7 fd00::1 56324 443\r\n'),
  },
  {
    name: 'binary, IPv4',
    version: 'v2',
    pair: pair4,
    bytes: Buffer.from(`${signature}2111000cc0a80001c0a8000bdc0401bb`, 'hex'),
  },
  {
    name: 'binary, IPv6',
    version: 'v2',
    pair: pair6,
    bytes: Buffer.from(
      `${signature}2121002420010db8000000000000000000000007fd000000000000000000000000000001dc0401bb`,
      'hex',
    ),
  },
] as const

for (const { name, version, pair, bytes } of headers) {
  t.test(`a header is written and read: ${name}`, async (t) => {
    t.equal(encodeProxyHeader(version, pair).toString('hex'), bytes.toString('hex'))
    const asked = Buffer.concat([bytes, Buffer.from('GET / HTTP/1.1')])
    t.same(parseProxyHeader(asked), { length: bytes.length, pair })
    for (let length = 0; length < bytes.length; length++) {
      t.equal(
        parseProxyHeader(bytes.subarray(0, length)),
        undefined,
        `${length} bytes are incomplete`,
      )
    }
  })
}

t.test('an address pair with mixed IP versions is written as IPv6', async (t) => {
  const pair = { source: pair4.source, destination: pair6.destination }
  for (const version of ['v1', 'v2'] as const) {
    t.same(parseProxyHeader(encodeProxyHeader(version, pair))?.pair, pair, version)
  }
})

const silent = [
  { name: 'UNKNOWN', bytes: Buffer.from('PROXY UNKNOWN ffff::1 ::1 1 2\r\n') },
  { name: 'a health check', bytes: Buffer.from(`${signature}20000000`, 'hex') },
  { name: 'a Unix socket', bytes: Buffer.from(`${signature}21310001aa`, 'hex') },
]
for (const { name, bytes } of silent) {
  t.test(`a header without a client address is accepted: ${name}`, async (t) => {
    t.same(parseProxyHeader(bytes), { length: bytes.length })
  })
}

t.test('extra fields after the addresses are ignored', async (t) => {
  const bytes = Buffer.from(`${signature}21110010c0a80001c0a8000bdc0401bb03000100`, 'hex')
  t.same(parseProxyHeader(bytes), { length: 32, pair: pair4 })
})

const wrong = [
  { name: 'a request', bytes: Buffer.from('GET / HTTP/1.1\r\n') },
  { name: 'an unknown keyword', bytes: Buffer.from('PROXYING\r\n') },
  { name: 'an invalid address', bytes: Buffer.from('PROXY TCP4 300.1.1.1 1.1.1.1 1 2\r\n') },
  { name: 'an address of the other family', bytes: Buffer.from('PROXY TCP4 ::1 ::2 1 2\r\n') },
  { name: 'an invalid port', bytes: Buffer.from('PROXY TCP4 1.1.1.1 1.1.1.1 1 70000\r\n') },
  { name: 'an extra word', bytes: Buffer.from('PROXY TCP4 1.1.1.1 1.1.1.1 1 2 3\r\n') },
  { name: 'an unterminated line', bytes: Buffer.from(`PROXY ${'x'.repeat(200)}`) },
  { name: 'an unknown command', bytes: Buffer.from(`${signature}22110000`, 'hex') },
  {
    name: 'too short for its addresses',
    bytes: Buffer.from(`${signature}21110004c0a80001`, 'hex'),
  },
  { name: 'far too long', bytes: Buffer.from(`${signature}2111ffff`, 'hex') },
]
for (const { name, bytes } of wrong) {
  t.test(`an invalid header is rejected: ${name}`, async (t) => {
    t.throws(() => parseProxyHeader(bytes), { code: 'invalid-argument' })
  })
}
