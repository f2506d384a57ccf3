// Tests that the ERROR column shows the informative part of an error, and that nothing is lost.

import t from 'tap'
import { errorCell, errorNotes } from '../../../../agent/cli/tasks/task-errors.ts'

const failed = (Err: string) => ({ ID: 't', Status: { State: 'failed', Err } })
const unhealthy = 'task: non-zero exit (2): dockerexec: unhealthy container'
const FailedHealthCheck = { ExitCode: 7, Output: 'refused' }
const sick = { ID: 't', Status: { State: 'failed', Err: unhealthy, FailedHealthCheck } }

t.test('a long error loses its standard beginning before it loses its end', async (t) => {
  const table = [
    [unhealthy, unhealthy],
    [
      'task: non-zero exit (255): this machine was rebooted or Docker was restarted',
      'exit 255: this machine was rebooted or Docker was restarted',
    ],
    [
      'starting container failed: failed to create task for container: failed to create shim task: OCI runtime create failed: runc create failed: unable to start container process: exec: "x": executable file not found in $PATH',
      'exec: "x": executable file not found in $PATH',
    ],
    [
      'no suitable node (scheduling constraints not satisfied on 3 nodes): no node has the label ssd',
      'no node has the label ssd',
    ],
    ['a\x1b[2Jb\n', 'a [2Jb '],
  ] as const
  for (const [error, want] of table) {
    t.equal(errorCell(failed(error), { isTruncated: true }), `"${want}"`)
  }
})

t.test("the output of a health check does not change Swarm's error text", async (t) => {
  t.equal(errorCell(sick, { isTruncated: true }), '"unhealthy container: refused"')
  t.equal(
    errorCell(sick, { isTruncated: false }),
    `"${unhealthy}" "the health check exited with code 7: refused"`,
  )
})

t.test('an error that does not fit is printed in full, once', async (t) => {
  const long = 'x'.repeat(100)
  const rows = [
    { name: 'web.1', task: failed(long) },
    { name: 'web.1', task: failed(`older ${long}`) },
    { name: 'web.2', task: failed(long) },
    { name: 'web.3', task: sick },
  ]
  t.strictSame(errorNotes(rows, []), [`web.1: ${long}`])
  t.strictSame(errorNotes(rows, [`web.1 has failed 3 times: ${long}.`]), [])
})
