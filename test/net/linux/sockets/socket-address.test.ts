// Tests the encoding and decoding of struct sockaddr for IPv4 and IPv6.

import t from 'tap'
import {
  decodeSocketAddress,
  encodeSocketAddress,
  socketAddressKey,
} from '../../../../net/linux/sockets/socket-address.ts'

const table = [
  { host: '127.0.0.53', port: 53, want: `0200 0035 7f000035 ${'00'.repeat(8)}` },
  {
    host: 'fd00:1::9',
    port: 2377,
    want: `0a00 0949 00000000 fd000001000000000000000000000009 00000000`,
  },
]

for (const { host, port, want } of table) {
  t.test(`${host} port ${port} is encoded and decoded`, async (t) => {
    const bytes = encodeSocketAddress({ host, port })
    t.equal(bytes.toString('hex'), want.replaceAll(' ', ''))
    t.same(decodeSocketAddress(bytes), { host, port })
  })
}

t.test(
  'different senders have different keys, and IPv4 keys are numbers even if mapped',
  async (t) => {
    const keyOf = (host: string, port: number): number | string => {
      const bytes = Uint8Array.from([0, 0, 0, ...encodeSocketAddress({ host, port })])
      return socketAddressKey(new DataView(bytes.buffer), 3)
    }
    const hosts = ['0.0.0.0', '0.0.0.1', '255.255.255.255', '::1', '::1:0:1', '1::ffff:0:1', '1::1']
    const keys = hosts.flatMap((host) => [0, 1, 65_535].map((port) => keyOf(host, port)))
    t.equal(new Set(keys).size, keys.length)
    t.equal(keyOf('10.0.0.1', 53), 0x0a00_0001_0035)
    t.equal(keyOf('::ffff:10.0.0.1', 53), 0x0a00_0001_0035)
  },
)

t.test('a host name cannot be encoded, and an unknown family cannot be decoded', async (t) => {
  t.throws(() => encodeSocketAddress({ host: 'localhost', port: 1 }), { code: 'invalid-argument' })
  t.throws(() => decodeSocketAddress(Buffer.alloc(28)), { code: 'damaged-data' })
})
