// Tests that decoded tasks share their equal parts, and that no value changes.

import t from 'tap'
import { decode, encode } from '../../../net/wire/codec.ts'
import { shareSpecsOfEntry } from '../../../net/wire/shared-specs.ts'
import { fc } from '../../support/fast-check.ts'

function put(fields: object) {
  return { type: 'put', object: { kind: 'task', serviceId: 's', specVersion: 1, ...fields } }
}

t.test('tasks of different entries share an equal spec', async (t) => {
  const [first, second] = ['a', 'b'].map((label) => {
    const changes = [put({ spec: { image: 'pos' }, serviceLabels: { label } })]
    return shareSpecsOfEntry(decode(encode({ changes }))).changes[0].object
  })
  t.equal(first.spec, second.spec)
  t.same(second.serviceLabels, { label: 'b' })
})

t.test('any data stays equal, even if tasks of one version differ', async (t) => {
  const part = fc.oneof(fc.constantFrom({ a: 1 }, { a: 2 }, []), fc.jsonValue({ maxDepth: 0 }))
  const task = fc.record({ spec: part, ports: part }, { requiredKeys: [] }).map(put)
  const data = fc.oneof(part, fc.record({ changes: fc.array(fc.oneof(task, part)) }))
  const isKept = (value: unknown): boolean =>
    JSON.stringify(shareSpecsOfEntry(structuredClone(value))) === JSON.stringify(value)
  t.doesNotThrow(() => fc.assert(fc.property(data, isKept)))
})
