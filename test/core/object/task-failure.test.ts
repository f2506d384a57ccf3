// Tests the texts of failed tasks, which Docker's clients and released agents expect word for word.

import t from 'tap'
import {
  formatRestartDelay,
  formatTaskFailure,
  hasProgramRun,
  parseRestartDelay,
  parseTaskFailure,
  type TaskFailure,
  unhealthyReason,
} from '../../../core/object/task-failure.ts'

const exit = (exitCode?: number, reason?: string): TaskFailure => ({
  type: 'exit',
  exitCode,
  reason,
})

const failures: readonly (readonly [TaskFailure, string, boolean])[] = [
  [exit(1), 'task: non-zero exit (1)', true],
  [exit(0, unhealthyReason), 'task: non-zero exit (0): dockerexec: unhealthy container', true],
  [exit(undefined, 'this machine was rebooted'), 'task: this machine was rebooted', true],
  [exit(127, 'exec "x":\nnot found'), 'task: non-zero exit (127): exec "x":\nnot found', false],
  [
    { type: 'out-of-memory', exitCode: 137 },
    'task: non-zero exit (137): out of memory: killed by the kernel',
    true,
  ],
  [{ type: 'start', reason: 'no such user' }, 'starting container failed: no such user', false],
]

for (const [failure, text, hasRun] of failures) {
  t.test(`${JSON.stringify(text)} is written and read as ${failure.type}`, async (t) => {
    t.equal(formatTaskFailure(failure), text)
    t.strictSame(parseTaskFailure(text), failure)
    t.equal(hasProgramRun(failure), hasRun)
  })
}

t.test('other errors are not decoded, and prove no run', async (t) => {
  for (const error of [undefined, 'No such image: task', 'tasks are limited'])
    t.equal(parseTaskFailure(error), undefined)
  t.equal(hasProgramRun(undefined), false)
})

t.test('a restart delay is recognized, with its count of failures', async (t) => {
  for (const [cause, failures, text] of [
    [
      'task: non-zero exit (1)',
      3,
      'task: non-zero exit (1); failed 3 times in a row; restarting after 5s',
    ],
    [undefined, undefined, 'restarting after 5s'],
  ] as const) {
    t.equal(formatRestartDelay({ cause, failures, duration: '5s' }), text)
    t.strictSame(parseRestartDelay(text), { failures })
  }
  t.equal(parseRestartDelay('task: non-zero exit (1)'), undefined)
})
