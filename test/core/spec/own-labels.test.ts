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

t.test('a schedule is a cron line, and a job has it', async (t) => {
  const schedule = (line: string): Record<string, string> => ({ 'skep.schedule': line })
  t.equal(problem(schedule('0 3 * * *'), job), undefined)
  t.equal(problem(schedule('')), undefined, 'an empty one is none')
  t.match(problem(schedule('0 3 * * *')), /only jobs have a schedule/)
  t.match(
    problem(schedule('0 3 * *'), job),
    /^label skep.schedule: "0 3 .*" is not a cron expression/,
  )
  t.match(problem(schedule('0 0 31 4 *'), job), /names a day that no month has/)
})

t.test('a label of ours that nobody knows is refused, and a near one named', async (t) => {
  t.match(
    problem({ 'skep.scheduel': '0 3 * * *' }),
    /does not know this one; did you mean skep.schedule/,
  )
  t.match(problem({ 'skep.colour': 'red' }), /there are skep.schedule, skep.devices, /)
  t.match(problem({ 'skep.ingres.prefer': 'local' }), /did you mean skep.ingress.prefer/)
  t.match(problem({ 'skep.ingress.prefr': 'local' }), /no such option of published ports/)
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
  t.match(own('config', { 'skep.offline': 'false' }), /there are skep.version-of/)
  t.match(own('cluster', { 'skep.link': 'slow' }), /"slow" is neither lan nor metered/)
})

t.test('devices and privileges are written as docker run has them', async (t) => {
  const rows: readonly (readonly [text: string, want: readonly string[] | RegExp])[] = [
    ['/dev/ttyUSB0', ['/dev/ttyUSB0 /dev/ttyUSB0 rwm']],
    ['/dev/a:/dev/b, /dev/c:r', ['/dev/a /dev/b rwm', '/dev/c /dev/c r']],
    ['/dev/a:/dev/b:rw', ['/dev/a /dev/b rw']],
    ['dev/a', /"dev\/a" is no device/],
    ['/dev/a:/dev/b:x', /is no device/],
    ['/dev/a:b:rw', /is no device/],
    ['/dev/a,', /"" is no device/],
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

t.test('who is waited for is a name, and perhaps a condition', async (t) => {
  const rows: readonly (readonly [text: string, want: RegExp | undefined])[] = [
    ['db', undefined],
    ['db:healthy, migrate:completed,metrics:healthy:optional', undefined],
    [
      'db:healty',
      /^label skep.depends-on: "db:healty" names no service .* did you mean db:healthy\?/,
    ],
    ['db:ready', /write SERVICE or SERVICE:CONDITION, with started, healthy, completed/],
    ['db:healthy:perhaps', /did you mean db:healthy:optional\?/],
    ['db healthy', /"db healthy" names no service to wait for: write SERVICE or/],
    ['my.db', /"my.db" names no service/],
    ['db:', /"db:" names no service to wait for: write SERVICE or/],
    ['db,', /"" names no service to wait for/],
    ['db,db:healthy', /"db" is named twice/],
    ['a', /service a cannot wait for itself/],
    [
      Array.from({ length: 101 }, (_, at) => `s${at}`).join(),
      /101 services are named, and 100 may be/,
    ],
  ]
  for (const [text, want] of rows) {
    const found = problem({ 'skep.depends-on': text })
    if (want === undefined) t.equal(found, undefined, text)
    else t.match(found, want, text)
  }
})
