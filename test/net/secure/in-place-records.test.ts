// Tests in-place record encryption, including record order, tampering and key changes.

import t from 'tap'
import { Memory } from '../../../net/native/memory.ts'
import {
  InPlaceOpener,
  InPlaceSealer,
  inPlaceHeaderBytes,
  inPlaceLength,
  inPlaceOverheadBytes,
} from '../../../net/secure/in-place-records.ts'

const key = new Uint8Array(32).fill(7)
const perKey = 3

/** Encrypts the text as a record at the start of the memory. */
function seal(sealer: InPlaceSealer, memory: Memory, text: string): void {
  memory.bytes.set(Buffer.from(text), inPlaceHeaderBytes)
  const end = sealer.seal(memory, 0, text.length)
  t.equal(end, text.length + inPlaceOverheadBytes)
}

function textOf(memory: Memory): string {
  const end = inPlaceHeaderBytes + inPlaceLength(memory, 0)
  return Buffer.from(memory.bytes.subarray(inPlaceHeaderBytes, end)).toString()
}

t.test('records decrypt in order across changes of key and cipher', async (t) => {
  const [sealer, opener] = [new InPlaceSealer(key, perKey), new InPlaceOpener(key, perKey)]
  const memory = new Memory(256)
  for (let count = 0; count < 4 * perKey; count++) {
    if (count === perKey + 1) sealer.isAes = true
    seal(sealer, memory, `record ${count}`)
    t.not(textOf(memory), `record ${count}`)
    t.ok(opener.open(memory, 0))
    t.equal(textOf(memory), `record ${count}`)
  }
  sealer.free()
  opener.free()
})

t.test('a modified, skipped or replayed record cannot be decrypted', async (t) => {
  const memory = new Memory(256)
  const spoils: Readonly<Record<string, (sealer: InPlaceSealer, opener: InPlaceOpener) => void>> = {
    'a bit of the text': () => {
      memory.view.setUint8(5, memory.view.getUint8(5) ^ 1)
    },
    'the cipher': () => {
      memory.view.setUint8(0, memory.view.getUint8(0) ^ 0x80)
    },
    'the length': () => {
      memory.view.setUint8(3, memory.view.getUint8(3) - 1)
    },
    'the one before it left out': (sealer) => seal(sealer, memory, 'the second'),
    'sent again': (_sealer, opener) => {
      const copy = memory.bytes.slice()
      t.ok(opener.open(memory, 0))
      memory.bytes.set(copy)
    },
  }
  for (const [name, spoil] of Object.entries(spoils)) {
    const [sealer, opener] = [new InPlaceSealer(key), new InPlaceOpener(key)]
    seal(sealer, memory, 'the first')
    spoil(sealer, opener)
    t.notOk(opener.open(memory, 0), name)
    sealer.free()
    opener.free()
  }
})
