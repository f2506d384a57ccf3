// Tests the Noise KK handshake against the published vectors in cacophony.txt and snow.txt
// (github.com/mcginty/snow, tests/vectors).

import t from 'tap'
import { exchangePublicKey, type KeyPair, makeExchangeKeys } from '../../../net/secure/crypto.ts'
import { createNoise, type Noise } from '../../../net/secure/noise.ts'

const vectors = [
  {
    source: 'cacophony.txt',
    prologue: '4a6f686e2047616c74',
    initiator: {
      static: 'e61ef9919cde45dd5f82166404bd08e38bceb5dfdfded0a34c8df7ed542214d1',
      ephemeral: '893e28b9dc6ca8d611ab664754b8ceb7bac5117349a4439a6b0569da977c464a',
    },
    responder: {
      static: '4a3acbfdb163dec651dfa3194dece676d437029c62a408b4c5ea9114246e4893',
      ephemeral: 'bbdb4cdbd309f1a1f2e1456967fe288cadd6f712d65dc7b7793d5e63da6b375b',
    },
    hash: '24c6b51ecb76277140ca018b5985bc9f03de321dae2d34dcae433dafef0131d9',
    messages: [
      {
        payload: '4c756477696720766f6e204d69736573',
        ciphertext:
          'ca35def5ae56cec33dc2036731ab14896bc4c75dbb07a61f879f8e3afa4c79440177015efc1fe7a37c629af7120a96274e6ab7afcc9261901d0e09ae32a5bb96',
      },
      {
        payload: '4d757272617920526f746862617264',
        ciphertext:
          '95ebc60d2b1fa672c1f46a8aa265ef51bfe38e7ccb39ec5be34069f144808843b274d3429adc47ca093ba63ef90f8da89fda108db471dccfa4894aa7b00003',
      },
    ],
  },
  {
    source: 'snow.txt',
    prologue:
      '5468657265206973206e6f20726967687420616e642077726f6e672e2054686572652773206f6e6c792066756e20616e6420626f72696e672e',
    initiator: {
      static: '9ec880ae6e9dc37277b4b7cc43a9981a2a58428648536941c787f34c840ae4b4',
      ephemeral: '09469832d23dbaa396cb1e8c42c74ea73e3f88eaf39a1b9e89cc6528bd163f9a',
    },
    responder: {
      static: '2f292fe63d73808a2e5307a62428e243ba02ce8b70c949a58a4c70312fb038b5',
      ephemeral: '64fd9f17061c66df61f6e5c15ce85dbcd3aaee6e3a9f87989dc9147c6f5cb64a',
    },
    hash: undefined,
    messages: [
      {
        payload: '4d1f91e210b2c264713e73509808c3f6d99ca3bb115001388e630b1356a24693',
        ciphertext:
          '311304998133430ee0668c0c91cbdc445cbb3a526457b0c0b7d9dc6789be0904f7d451b7aba0f3031b46fca709b3eed813d6d1080447720cdf86bd9391c0359c717211fbcdda474c03ea5d8d03c33722',
      },
      {
        payload: '914a3388cb8e5ef4e3d4b7ba0fc4bc0a0cbc7ff41eabdb7c9c501b4d92355fbf',
        ciphertext:
          '59028e838fa2ca7a3fc8d48b5c6379286b61507d4c91e30a0ad387164b0229060e30d119b6845417d128231555ee8666ff8beffe931b1d8296d92189472ec01cffdf25074a38a63a555bb43c749e8d05',
      },
    ],
  },
] as const

const bytes = (text: string): Uint8Array => new Uint8Array(Buffer.from(text, 'hex'))
const hex = (value: Uint8Array): string => Buffer.from(value).toString('hex')

function keys(privateKey: string): KeyPair {
  return { privateKey: bytes(privateKey), publicKey: exchangePublicKey(bytes(privateKey)) }
}

for (const vector of vectors) {
  t.test(`the handshake reproduces the vector of ${vector.source}`, async (t) => {
    const side = (own: 'initiator' | 'responder', other: 'initiator' | 'responder'): Noise =>
      createNoise({
        side: own,
        staticKeys: keys(vector[own].static),
        ephemeralKeys: keys(vector[own].ephemeral),
        knownPeersKey: keys(vector[other].static).publicKey,
        prologue: bytes(vector.prologue),
      })
    const initiator = side('initiator', 'responder')
    const responder = side('responder', 'initiator')
    for (const [index, message] of vector.messages.entries()) {
      const [writer, reader] = index === 0 ? [initiator, responder] : [responder, initiator]
      const written = writer.write(bytes(message.payload))
      t.equal(hex(written), message.ciphertext)
      t.equal(hex(reader.read(written)), message.payload)
    }
    const [ours, theirs] = [initiator.finish(), responder.finish()]
    t.same(ours.sendKey, theirs.receiveKey)
    t.same(ours.receiveKey, theirs.sendKey)
    if (vector.hash !== undefined) t.equal(hex(ours.hash), vector.hash)
  })
}

t.test('a responder that expects another key rejects the first message', async (t) => {
  const [a, b, c] = [makeExchangeKeys(), makeExchangeKeys(), makeExchangeKeys()]
  const prologue = new Uint8Array(0)
  const first = createNoise({
    side: 'initiator',
    staticKeys: a,
    knownPeersKey: b.publicKey,
    prologue,
  })
  const hello = first.write(new Uint8Array(3))
  const wrong = createNoise({
    side: 'responder',
    staticKeys: b,
    knownPeersKey: c.publicKey,
    prologue,
  })
  t.throws(() => wrong.read(hello), { code: 'bad-request' })
})
