// Tests the validation of `skep.` labels and its error messages.

import t from 'tap'
import { hostAccessOf } from '../../../core/object/host-access.ts'
import type { ServiceMode } from '../../../core/object/service.ts'
import { checkOwnLabels } from '../../../core/spec/own-labels.ts'
import { findProblems } from '../../../core/spec/validate-service.ts'

const replicated: ServiceMode = { type: 'replicated', replicas: 1 }
const job: ServiceMode = { type: 'global-job' }

function problem(labels: Readonly<Record<string, string>>, mode = replicated): string | undefined {
  const task = { container: { image: 'a' }, networks: [], forceUpdate: 0 }
  return [...findProblems({ name: 'a', labels, mode, task })][0]?.message
}

t.test('a schedule must be a cron expression and is allowed only on jobs', async (t) => {
  const schedule = (line: string): Record<string, string> => ({ 'skep.schedule': line })
  t.equal(problem(schedule('0 3 * * *'), job), undefined)
  t.equal(problem(schedule('')), undefined, 'an empty schedule is ignored')
  t.match(problem(schedule('0 3 * * *')), /only jobs can have a schedule/)
  t.match(
    problem(schedule('0 3 * *'), job),
    /^label skep.schedule: "0 3 .*" is not a cron expression/,
  )
  t.match(problem(schedule('0 0 31 4 *'), job), /specifies a date that does not exist/)
})

t.test('an unknown skep. label is rejected, and a similar label is suggested', async (t) => {
  t.match(
    problem({ 'skep.scheduel': '0 3 * * *' }),
    /does not know this one; did you mean skep.schedule/,
  )
  t.match(problem({ 'skep.update.colour': 'red' }), /are skep.update, skep.update.schedule$/)
  t.match(problem({ 'skep.colour': 'red' }), /the known labels are skep.schedule, skep.devices, /)
  t.match(problem({ 'skep.ingres.prefer': 'local' }), /did you mean skep.ingress.prefer/)
  t.match(problem({ 'skep.ingress.prefr': 'local' }), /did you mean skep.ingress.prefer/)
  t.match(problem({ 'skep.on-disconnect': 'halt' }), /"halt" is neither keep nor stop/)
  t.match(problem({ 'skep.dns': 'starting' }), /"starting" is neither healthy nor all/)
  t.equal(problem({ 'skep.dns': 'all' }), undefined)
  t.match(problem({ 'skep.pull': 'daily' }), /"daily" is neither always nor missing nor never/)
  t.equal(problem({ 'skep.pull': 'missing' }), undefined)
  t.equal(problem({ 'skep.on-disconnect': 'stop', 'skeptic.label': 'x' }), undefined)
  const own = (...of: Parameters<typeof checkOwnLabels>): string | undefined =>
    [...checkOwnLabels(...of)][0]?.message
  t.match(own('secret', { 'skep.offline': 'no' }), /"no" is neither true nor false/)
  t.equal(own('secret', { 'skep.offline': 'false' }), undefined)
  t.match(
    own('config', { 'skep.offline': 'false' }),
    /a config cannot have this label; it belongs on a secret/,
  )
  t.match(own('config', { 'skep.unheard-of': 'x' }), /the known labels are skep.version-of/)
  t.match(own('cluster', { 'skep.link': 'slow' }), /"slow" is neither lan nor metered/)
})

t.test('devices and privileges use the syntax of docker run', async (t) => {
  const rows: readonly (readonly [text: string, want: readonly string[] | RegExp])[] = [
    ['/dev/ttyUSB0', ['/dev/ttyUSB0 /dev/ttyUSB0 rwm']],
    ['/dev/a:/dev/b, /dev/c:r', ['/dev/a /dev/b rwm', '/dev/c /dev/c r']],
    ['/dev/a:/dev/b:rw', ['/dev/a /dev/b rw']],
    ['dev/a', /"dev\/a" is not a valid device/],
    ['/dev/a:/dev/b:x', /is not a valid device/],
    ['/dev/a:b:rw', /is not a valid device/],
    ['/dev/a,', /"" is not a valid device/],
  ]
  for (const [text, want] of rows) {
    const labels = { 'skep.devices': text }
    if (want instanceof RegExp) t.match(problem(labels), want, text)
    else {
      const { devices } = hostAccessOf(labels)
      t.same(
        devices.map(({ path, target, permissions }) => `${path} ${target} ${permissions}`),
        want,
      )
      t.equal(problem(labels), undefined)
    }
  }
  t.match(problem({ 'skep.privileged': 'yes' }), /"yes" is neither true nor false/)
  t.match(problem({ 'skep.rebalance': 'true' }, job), /only replicated services/)
})

t.test('a dependency is a service name with an optional condition', async (t) => {
  const rows: readonly (readonly [text: string, want: RegExp | undefined])[] = [
    ['db', undefined],
    ['db:healthy, migrate:completed,metrics:healthy:optional', undefined],
    [
      'db:healty',
      /^label skep.depends-on: "db:healty" is not a valid dependency: did you mean db:healthy\?/,
    ],
    [
      'db:ready',
      /write SERVICE or SERVICE:CONDITION\[:optional\], where the condition is one of started, healthy, completed/,
    ],
    ['db:healthy:perhaps', /did you mean db:healthy:optional\?/],
    ['db healthy', /"db healthy" is not a valid dependency: write SERVICE or/],
    ['my.db', /"my.db" is not a valid dependency/],
    ['db:', /"db:" is not a valid dependency: write SERVICE or/],
    ['db,', /"" is not a valid dependency/],
    ['db,db:healthy', /"db" is listed twice/],
    ['a', /service a cannot wait for itself/],
    [
      Array.from({ length: 101 }, (_, at) => `s${at}`).join(),
      /101 services are listed, but the limit is 100/,
    ],
  ]
  for (const [text, want] of rows) {
    const found = problem({ 'skep.depends-on': text })
    if (want === undefined) t.equal(found, undefined, text)
    else t.match(found, want, text)
  }
})
