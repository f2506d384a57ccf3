// Tests the structures that the data plane passes to the kernel, and checks encryption against
// published test vectors.

import t from 'tap'
import { epollLayout } from '../../../net/linux/sockets/epoll.ts'
import {
  decodeDualStackAddress,
  encodeDualStackAddress,
} from '../../../net/linux/sockets/socket-address.ts'
import { Opener, Sealer } from '../../../net/native/aead.ts'
import { Memory } from '../../../net/native/memory.ts'

t.test('struct epoll_event is packed only on x86-64', async (t) => {
  t.same(epollLayout('x64'), { size: 12, data: 4 })
  t.same(epollLayout('arm64'), { size: 16, data: 8 })
})

const addresses = [
  { name: 'IPv4', family: 4, host: '10.1.2.3', hex: '020012b50a010203' },
  {
    name: 'IPv4 on a dual-stack socket',
    family: 6,
    host: '10.1.2.3',
    hex: '0a0012b50000000000000000000000000000ffff0a010203',
  },
  {
    name: 'IPv6',
    family: 6,
    host: 'fd00::1:2',
    hex: '0a0012b500000000fd000000000000000000000000010002',
  },
] as const

for (const { name, family, host, hex } of addresses) {
  t.test(`a socket address is encoded and decoded: ${name}`, async (t) => {
    const raw = encodeDualStackAddress(family, { host, port: 4_789 })
    t.equal(Buffer.from(raw ?? []).toString('hex'), hex.padEnd(56, '0'))
    t.same(decodeDualStackAddress(raw ?? new Uint8Array(28)), { host, port: 4_789 })
  })
}

t.test('an invalid or unreachable address cannot be encoded', async (t) => {
  t.equal(encodeDualStackAddress(4, { host: 'fd00::1', port: 1 }), undefined)
  t.equal(encodeDualStackAddress(6, { host: 'example', port: 1 }), undefined)
})

/** McGrew and Viega, The Galois/Counter Mode of Operation, case 14; RFC 8439 §2.8.2 without AAD. */
t.test('AES-256-GCM matches the published test vector', async (t) => {
  const memory = new Memory(256)
  const [nonceAt, at] = [memory.take(64), memory.take(64)]
  const key = new Uint8Array(32)
  const sealer = new Sealer('aes-256-gcm', key)
  sealer.begin(memory.locate(nonceAt))
  sealer.add(memory.locate(at), memory.locate(at), 16)
  sealer.finish(memory.locate(at + 16))
  const sealed = Buffer.from(memory.bytes.subarray(at, at + 32)).toString('hex')
  t.equal(sealed, 'cea7403d4d606b6e074ec5d3baf39d18d0d1c8a799996bf0265b98b5d48ab919')
  const opener = new Opener('aes-256-gcm', key)
  const open = (): boolean =>
    opener.open(memory.locate(nonceAt), memory.locate(at), 16, memory.locate(at + 16))
  t.ok(open())
  t.same([...memory.bytes.subarray(at, at + 16)], Array(16).fill(0))
  t.notOk(open(), 'a message cannot be decrypted twice in place')
  for (const each of [sealer, opener, sealer, opener]) each.free()
  // A message may arrive after its key was freed, and passing it to OpenSSL would crash the
  // process.
  t.notOk(open(), 'a freed key decrypts nothing')
  t.throws(() => sealer.begin(memory.locate(nonceAt)), /key has not been freed/)
})

t.test('a ChaCha20-Poly1305 message decrypts only with its own key and nonce', async (t) => {
  const memory = new Memory(256)
  const [nonceAt, at] = [memory.take(64), memory.take(64)]
  memory.bytes.set([1, 2, 3], at)
  const seal = new Sealer('chacha20-poly1305', new Uint8Array(32).fill(7))
  seal.begin(memory.locate(nonceAt))
  seal.add(memory.locate(at), memory.locate(at), 3)
  seal.finish(memory.locate(at + 3))
  const sealed = memory.bytes.slice(at, at + 19)
  const opens = (key: number, nonce: number): boolean => {
    memory.bytes.set(sealed, at)
    memory.bytes[nonceAt] = nonce
    const opener = new Opener('chacha20-poly1305', new Uint8Array(32).fill(key))
    const isGood = opener.open(memory.locate(nonceAt), memory.locate(at), 3, memory.locate(at + 3))
    opener.free()
    return isGood
  }
  t.same([opens(7, 0), opens(8, 0), opens(7, 1)], [true, false, false])
  seal.free()
})
