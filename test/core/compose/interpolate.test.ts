// Tests variable interpolation in Compose files under Swarm's rules.

import t from 'tap'
import { interpolate, interpolateText } from '../../../core/compose/interpolate.ts'
import { noFindings } from '../../../core/compose/place.ts'

const env = { SET: 'one', EMPTY: '', HOME: '/home/me' }

const substitute = (text: string, variables: typeof env): string =>
  interpolateText(text, variables, 'swarm').value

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
  ['${MISSING:-${SET}} ${SET:-${MISSING}}', '${SET} one}'],
  // `docker stack` rejects the remaining values, so they have Compose's meaning.
  ['100 $', '100 $'],
  ['${SET:+${MISSING:-$SET}} $SET-db', 'one one-db'],
  ['$(date) $2b$12 $? ^/api$', '$(date) $2b$12 $? ^/api$'],
  ['/$MISSING?page=1', '/?page=1'],
] as const
for (const [given, want] of replaced) {
  t.test(`${given} becomes ${want}`, async (t) => t.equal(substitute(given, env), want))
}

const refused = [
  ['${MISSING:?say which}', 'required variable MISSING is missing a value: say which'],
  ['${EMPTY:?}', 'required variable EMPTY is missing a value'],
  ['${MISSING?}', 'required variable MISSING is missing a value'],
  ['${1X}', 'contains "${" without a variable name: write $$ for a literal $'],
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
    t.strictSame(interpolate(document, { env, rulesAt: () => 'swarm' }, findings), {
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
          'd: $SET-... is interpreted as ${SET-...}; write ${SET} if the variable name ends there',
      },
    ])
  },
)

t.test('the part of a password behind a $ is not named as a missing variable', async (t) => {
  const findings = noFindings()
  const document = {
    services: { db: { environment: { PASSWORD: '$hush1!$hush2=$Xhush#$HUSH', USER: '$MISSING' } } },
  }
  interpolate(document, { env, rulesAt: () => 'swarm' }, findings)
  const messages = [
    ...findings.warnings.map(({ message }) => message),
    ...findings.variables.values(),
  ]
  t.match(messages, [/^services\.db\.environment\.PASSWORD: .* Write \$\$/, /^MISSING is not set/])
  t.notMatch(messages.join(), /hush/i)
})
