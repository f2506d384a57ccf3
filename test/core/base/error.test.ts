// Tests that any error message can be sent to other nodes and written to the Raft log.

import t from 'tap'
import { CodedError, reasonOf } from '../../../core/base/error.ts'

t.test('an error that quotes half a surrogate pair can be sent on', async (t) => {
  const half = 'exec: "\ud83d": not found'
  const whole = 'exec: "\ufffd": not found'
  t.equal(new CodedError('engine', half).message, whole)
  for (const error of [new CodedError('engine', half), new Error(half), half]) {
    t.equal(reasonOf(error), whole)
  }
})
