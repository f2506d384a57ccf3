// Tests the ARP and neighbor discovery frames. The end-to-end tests show that kernels accept them.

import t from 'tap'
import {
  decodeFrame,
  encodeAnnouncement,
  encodeProbe,
} from '../../../../net/linux/neighbors/neighbor-frames.ts'
import { encodeIp } from '../../../../net/linux/sockets/ip-bytes.ts'

const mac = '02:00:00:00:00:07'
const mark = Buffer.from('Babcde')

for (const [ip, own] of [
  ['10.0.0.50', '10.0.0.7'],
  ['fd00::50', 'fd00::7'],
] as const) {
  const [address, source] = [encodeIp(ip).bytes, encodeIp(own).bytes]
  const parties = { address, source, mac: Uint8Array.of(2, 0, 0, 0, 0, 7) }
  const [marked, announcement] = [encodeProbe(parties, { mark }), encodeAnnouncement(parties)]

  t.test(`only an announcement says that its sender has ${ip}`, async (t) => {
    t.same(decodeFrame(announcement, address), { type: 'answer', mac })
    t.same(decodeFrame(marked, address), { type: 'marked', mac, mark })
    t.not(decodeFrame(encodeProbe(parties, {}), address)?.type, 'answer')
  })

  t.test(`frames about another address than ${ip} and truncated frames are ignored`, async (t) => {
    t.equal(decodeFrame(announcement, source), undefined)
    t.equal(decodeFrame(marked, source), undefined)
    const cuts = Array.from(marked.keys(), (end) => decodeFrame(marked.subarray(0, end), address))
    t.same(cuts.filter(Boolean), [])
  })
}
