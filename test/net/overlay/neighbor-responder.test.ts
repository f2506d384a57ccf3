// Tests the exact bytes and checksums of ARP replies and neighbor advertisements.

import t from 'tap'
import { foldSum, sumWords } from '../../../net/overlay/ethernet.ts'
import { writeNeighborAnswer } from '../../../net/overlay/neighbor-responder.ts'
import { arp, broadcast, frame, ip, ip6Packet, mac, solicitation, viewOf } from './frames.ts'

const own = '02:42:0a:00:01:05'
const far = '02:42:0a:00:01:09'
const farNumber = 0x0242_0a00_0109

function answer(question: Uint8Array): Uint8Array {
  const memory = new Uint8Array(200)
  memory.set(question, 14)
  return memory.slice(14, 14 + writeNeighborAnswer(memory, 14, farNumber))
}

t.test('an ARP request gets the correct reply', async (t) => {
  const payload = arp({ operation: 1, fromMac: own, from: '10.0.1.5', to: '10.0.1.9' })
  const got = answer(frame({ to: broadcast, from: own, type: 0x0806, payload }))
  const head = [...mac(own), ...mac(far), 8, 6, 0, 1, 8, 0, 6, 4, 0, 2]
  const want = [...head, ...mac(far), ...ip('10.0.1.9'), ...mac(own), ...ip('10.0.1.5')]
  t.same([...got], want)
})

function solicit(from: string): Uint8Array {
  const rest = solicitation('fd01::9', own)
  const payload = ip6Packet(from, 'ff02::1:ff00:9', { next: 58, rest })
  return frame({ to: '33:33:ff:00:00:09', from: own, type: 0x86dd, payload })
}

const advertisements = [
  { name: 'an address query', from: 'fd01::5', toMac: own, to: 'fd01::5', flags: 0x60 },
  {
    name: 'duplicate address detection',
    from: '::',
    toMac: '33:33:00:00:00:01',
    to: 'ff02::1',
    flags: 0x20,
  },
]

for (const { name, from, toMac, to, flags } of advertisements) {
  t.test(`the advertisement for ${name} is correct`, async (t) => {
    const got = answer(solicit(from))
    t.equal(got.length, 86)
    t.same([...got.slice(0, 14)], [...mac(toMac), ...mac(far), 0x86, 0xdd])
    t.same([...got.slice(14, 22)], [0x60, 0, 0, 0, 0, 32, 58, 255])
    t.same([...got.slice(22, 54)], [...ip('fd01::9'), ...ip(to)])
    t.same([...got.slice(54, 56)], [136, 0])
    t.same([...got.slice(58, 62)], [flags, 0, 0, 0])
    t.same([...got.slice(62)], [...ip('fd01::9'), 2, 1, ...mac(far)])
    const view = viewOf(got)
    const addresses = sumWords(view, { at: 22, length: 32, start: 32 + 58 })
    t.equal(foldSum(sumWords(view, { at: 54, length: 32, start: addresses })), 0xffff)
  })
}
