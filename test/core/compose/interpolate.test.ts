// Tests variable interpolation in Compose files.

import t from 'tap'
import { interpolate, substitute } from '../../../core/compose/interpolate.ts'
import { noFindings } from '../../../core/compose/place.ts'

const env = { SET: 'one', EMPTY: '', HOME: '/home/me' }

const replaced = [
  ['plain', 'plain'],
  ['$SET and ${SET}', 'one and one'],
  ['a$MISSING.b${MISSING}c', 'a.bc'],
  ['$$SET $$$SET $${SET}', '$SET $one ${SET}'],
  ['${MISSING:-two} ${EMPTY:-two} ${SET:-two}', 'two two one'],
  ['${MISSING-two} ${EMPTY-two}', 'two '],
  ['${SET:?must-be set} ${EMPTY?message}', 'one '],
  ['${MISSING:-a:-b?c}', 'a:-b?c'],
  ['app:$SET-slim', 'app:one'],
  ['${toString}${__proto__}', ''],
] as const
for (const [given, want] of replaced) {
  t.test(`${given} becomes ${want}`, async (t) => t.equal(substitute(given, env), want))
}

const refused = [
  ['${MISSING:?say which}', 'required variable MISSING is missing a value: say which'],
  ['${EMPTY:?}', 'required variable EMPTY is missing a value'],
  ['${MISSING?}', 'required variable MISSING is missing a value'],
  ['100 $', 'invalid interpolation format "100 $"; you may need to escape any $ with another $'],
  ['${1X}', 'invalid interpolation format "${1X}"; you may need to escape any $ with another $'],
] as const
for (const [given, message] of refused) {
  t.test(`${given} is rejected`, async (t) => {
    t.throws(() => substitute(given, env), { message })
  })
}

t.test(
  'values at every depth are interpolated, keys are not, and all problems are reported',
  async (t) => {
    const findings = noFindings()
    const document = { $SET: ['$SET', { a: '${MISSING:?x}', b: 5 }], c: '${', d: 'app:$SET-slim' }
    t.strictSame(interpolate(document, env, findings), {
      $SET: ['one', { a: '${MISSING:?x}', b: 5 }],
      c: '${',
      d: 'app:one',
    })
    t.strictSame(
      findings.problems.map(({ place }) => place),
      [['$SET', 1, 'a'], ['c']],
    )
    t.strictSame(findings.warnings, [
      {
        place: ['d'],
        message:
          'd: $SET-slim is interpreted as ${SET-slim}; write ${SET} if the variable name ends there',
      },
    ])
  },
)
