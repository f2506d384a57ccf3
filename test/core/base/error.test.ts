// Tests that any error message can be sent to other nodes and written to the Raft log.

import t from 'tap'
import { CodedError, reasonOf } from '../../../core/base/error.ts'

t.test('a lone surrogate in an error message is replaced with U+FFFD', async (t) => {
  const half = 'exec: "\ud83d": not found'
  const whole = 'exec: "\ufffd": not found'
  t.equal(new CodedError('engine', half).message, whole)
  for (const error of [new CodedError('engine', half), new Error(half), half]) {
    t.equal(reasonOf(error), whole)
  }
})
