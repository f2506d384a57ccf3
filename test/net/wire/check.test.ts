// The schemas for wire messages: the values that each one accepts, its result, and its errors.

import t from 'tap'
import {
  anything,
  bytes,
  count,
  field,
  flag,
  id,
  invalid,
  list,
  oneOf,
  optional,
  readFields,
  refine,
  type Schema,
  shown,
  struct,
  text,
  timeMs,
  trusted,
  union,
  withDefault,
} from '../../../net/wire/check.ts'

function refusal(problem: string): { readonly code: string; readonly message: RegExp } {
  return { code: 'bad-request', message: new RegExp(`^field ${problem}$`) }
}

const readPort = struct('port', { name: optional(text(4)), number: count(1, 9), isOpen: flag })

t.test('scalars accept values within their bounds and name the field otherwise', async (t) => {
  const two = new Uint8Array(2)
  const rows: readonly (readonly [Schema<unknown>, unknown, unknown, string])[] = [
    [text(2), 'ab', 'abc', 'has 3 characters, at most 2 are allowed'],
    [text(2), '', 1, 'must be a string, is number'],
    [shown(2), 'ab', null, 'must be a string, is null'],
    [id, 'a'.repeat(25), 'a', 'is not an ID'],
    [count(1, 9), 1, 0, 'is 0, must be 1 to 9'],
    [count(1, 9), 9, 10, 'is 10, must be 1 to 9'],
    [count(), 0, -1, 'is -1, must be 0 to 9007199254740991'],
    [count(), 2 ** 53 - 1, 0.5, 'must be a whole number, is number'],
    [timeMs, -8.64e15, 8.65e15, 'must be a time in milliseconds, is number'],
    [timeMs, 0.5, Number.NaN, 'must be a time in milliseconds, is number'],
    [flag, false, 0, 'must be true or false, is number'],
    [bytes(2), two, new Uint8Array(1), 'has 1 bytes, must be 2'],
    [bytes({ max: 2 }), two, new Uint8Array(3), 'has 3 bytes, must be at most 2'],
    [bytes(2), two, [0, 0], 'must be bytes, is a list'],
    [oneOf('a', 'b'), 'b', 'c', 'must be one of a, b, is string'],
    [readFields, {}, two, 'must be a record, is object'],
  ]
  for (const [schema, good, bad, problem] of rows) {
    t.equal(schema(good, 'x'), good)
    t.throws(() => schema(bad, 'x'), refusal(`x ${problem}`))
  }
})

t.test('shown truncates a string and replaces its control characters', async (t) => {
  t.equal(shown(3)('a\nbcd', 'x'), 'a b')
})

t.test('struct orders keys as its shape does and omits unknown and absent fields', async (t) => {
  const port = readPort({ isOpen: false, newer: 1, number: 2, name: '' })
  t.strictSame(Object.entries(port), [
    ['name', ''],
    ['number', 2],
    ['isOpen', false],
  ])
  t.strictSame(Object.keys(readPort({ number: 2, isOpen: true })), ['number', 'isOpen'])
})

t.test('struct names the missing field, or itself if the value is not a record', async (t) => {
  t.throws(() => readPort({ number: 2 }), refusal('isOpen must be true or false, is undefined'))
  t.throws(() => list(readPort, 1)([[]], 'ports'), refusal('port must be a record, is a list'))
})

t.test('optional and withDefault accept an absent value but reject null', async (t) => {
  t.equal(optional(flag)(undefined, 'x'), undefined)
  t.equal(withDefault(flag, true)(undefined, 'x'), true)
  t.equal(withDefault(flag, true)(false, 'x'), false)
  for (const schema of [optional(flag), withDefault(flag, true)]) {
    t.throws(() => schema(null, 'x'), refusal('x must be true or false, is null'))
  }
})

t.test('list checks its length first and then each item', async (t) => {
  t.strictSame(list(shown(1), 2)(['ab', 'c'], 'x'), ['a', 'c'])
  t.throws(() => list(flag, 1)([1, 2], 'x'), refusal('x has 2 items, at most 1 are allowed'))
  t.throws(() => list(flag, 1)({}, 'x'), refusal('x must be a list, is object'))
  t.throws(() => list(flag, 1)([1], 'x'), refusal('x must be true or false, is number'))
  t.throws(() => list(flag, 1, 'item')([1], 'x'), refusal('item must be true or false, is number'))
})

t.test('refine can convert, omit or reject a validated value', async (t) => {
  const half = refine(count(), (value) => {
    if (value % 2 === 1) throw invalid('half', 'is odd')
    return value === 0 ? undefined : value / 2
  })
  const read = struct('message', { half: optional(half) })
  t.strictSame(read({ half: 4 }), { half: 2 })
  t.strictSame(Object.keys(read({ half: 0 })), [])
  t.throws(() => read({ half: 3 }), refusal('half is odd'))
  t.throws(() => read({ half: '4' }), refusal('half must be a whole number, is string'))
})

t.test('union reads only the fields of the variant that type selects', async (t) => {
  type Message = { readonly type: 'a'; readonly size: number } | { readonly type: 'b' }
  const read = union<Message>('message', { a: { size: count() }, b: {} })
  t.strictSame(Object.entries(read({ size: 1, type: 'a' })), [
    ['type', 'a'],
    ['size', 1],
  ])
  t.strictSame(read({ type: 'b', size: 'ignored' }), { type: 'b' })
  t.throws(() => read({ type: 'a' }), refusal('size must be a whole number, is undefined'))
  t.throws(() => read({ type: 'constructor' }), refusal('type must be one of a, b, is string'))
  t.throws(() => read(null), refusal('message must be a record, is null'))
})

t.test('field returns the value of one field', async (t) => {
  const read = field('header', 'size', count())
  t.equal(read({ size: 1, other: null }), 1)
  t.throws(() => read({}), refusal('size must be a whole number, is undefined'))
  t.throws(() => read('size'), refusal('header must be a record, is string'))
})

t.test('trusted and anything return the original value with its unknown fields', async (t) => {
  const port = { newer: 1, number: 2, isOpen: true }
  t.equal(trusted(readPort)(port, 'x'), port)
  t.equal(anything(port), port)
  t.throws(
    () => trusted(readPort)({ ...port, number: 0 }, 'x'),
    refusal('number is 0, must be 1 to 9'),
  )
})
