// Tests that a signed member table can be decoded, and that everything else is rejected.

import t from 'tap'
import type { ClusterId } from '../../../core/base/id.ts'
import type { MemberTable } from '../../../core/dispatch/table.ts'
import { makeSigningKeys, sign } from '../../../net/secure/crypto.ts'
import {
  applyTableChange,
  decodeTable,
  encodeTable,
  readTableChange,
  tableChange,
} from '../../../net/secure/signed-table.ts'
import { decode, encode } from '../../../net/wire/codec.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'

const cluster = makeSigningKeys()
const table: MemberTable = {
  clusterId: 'c'.repeat(25) as ClusterId,
  index: 77,
  rows: [
    {
      id: nodeIdOf(1),
      role: 'manager',
      keys: { worker: new Uint8Array(32), manager: new Uint8Array(32).fill(1) },
      generation: 2,
      managerAddress: '10.0.0.1:2377',
    },
    {
      id: nodeIdOf(2),
      role: 'worker',
      keys: { worker: new Uint8Array(32) },
      generation: 1,
      rotation: 3,
    },
  ],
}
const signed = encodeTable(table, cluster.privateKey)

t.test('a signed table decodes to the original', async (t) => {
  t.same(decodeTable(signed, [cluster.publicKey]).table, table)
  const known = [makeSigningKeys().publicKey, cluster.publicKey]
  t.same(decodeTable(signed, known, { isOld: true }).table, table)
  t.throws(() => decodeTable(signed, known), { code: 'permission-denied' })
  const recovered = { ...table, epoch: 2 }
  t.same(
    decodeTable(encodeTable(recovered, cluster.privateKey), [cluster.publicKey]).table,
    recovered,
  )
})

t.test(
  'the signed body equals the plain encoding of the table for any number of rows',
  async (t) => {
    for (const count of [0, 2, 15, 16, 300]) {
      const rows = Array.from({ length: count }, (_, at) => ({
        ...table.rows[at % 2],
        id: nodeIdOf(at),
      })) as MemberTable['rows']
      for (const epoch of [{}, { epoch: 3 }]) {
        const bytes = encodeTable(
          { ...table, ...epoch, rows: rows.toReversed() },
          cluster.privateKey,
        )
        const [body] = decode(bytes) as [Uint8Array]
        t.same(body, encode({ version: 1, ...table, rows, ...epoch }), `${count} rows`)
      }
    }
  },
)

t.test('a row that several tables share is encoded only once', async (t) => {
  let reads = 0
  const keys = {
    get worker() {
      reads++
      return new Uint8Array(32)
    },
  }
  const rows = [{ id: nodeIdOf(3), role: 'worker', keys, generation: 1 }] as const
  for (const index of [1, 2, 3]) encodeTable({ ...table, index, rows }, cluster.privateKey)
  t.equal(reads, 1)
})

t.test('a modified table or an unknown signing key is rejected', async (t) => {
  for (let at = 0; at < signed.length; at += 7) {
    const changed = signed.slice()
    changed[at] = (changed[at] ?? 0) ^ 1
    t.throws(() => decodeTable(changed, [cluster.publicKey]), { name: 'CodedError' })
  }
  t.throws(() => decodeTable(signed, [makeSigningKeys().publicKey]), { code: 'permission-denied' })
})

t.test('a signed but malformed table is rejected with the name of the field', async (t) => {
  const forge = (change: object): Uint8Array => {
    const body = encode({ version: 1, ...table, ...change })
    const message = Buffer.concat([Buffer.from('skep members\n'), body])
    return encode([body, sign(cluster.privateKey, message)])
  }
  const rows = [
    [{ index: -1 }, /index/],
    [{ clusterId: 'x' }, /clusterId/],
    [{ rows: 7 }, /rows/],
    [{ rows: [{ ...table.rows[1], role: 'king' }] }, /role/],
    [{ rows: [{ ...table.rows[1], keys: { worker: new Uint8Array(31) } }] }, /worker/],
  ] as const
  for (const [change, message] of rows) {
    t.throws(() => decodeTable(forge(change), [cluster.publicKey]), {
      code: 'bad-request',
      message,
    })
  }
  const [body] = decode(signed) as [Uint8Array]
  t.throws(() => decodeTable(encode([body]), [cluster.publicKey]), { code: 'bad-request' })
})

t.test('applying a change to the older table reproduces the newer table exactly', async (t) => {
  const [first, second] = table.rows
  if (first === undefined || second === undefined) throw new Error('two rows are needed')
  const key = new Uint8Array(32).fill(9)
  const newer: MemberTable = {
    ...table,
    index: table.index + 5,
    rows: [
      { ...second, generation: second.generation + 1 },
      { ...first, id: nodeIdOf(77), keys: { worker: key } },
    ],
  }
  const bytes = encodeTable(newer, cluster.privateKey)
  const change = tableChange(table, { table: newer, signed: bytes })
  t.same([change.put.length, change.removed], [2, [first.id]])
  const keys = { clusterKeys: [cluster.publicKey], chain: [] }
  const made = applyTableChange(table, readTableChange(decode(encode(change))), keys)
  t.same(made.signed, bytes)
  t.throws(
    () =>
      applyTableChange(
        { ...table, rows: [...table.rows, { ...first, id: nodeIdOf(78) }] },
        change,
        keys,
      ),
    {
      code: 'permission-denied',
    },
  )
})
