// Extracts the cause from the message of a paused update. core/control/update.ts must store that message in
// Swarm's words, which put a task's ID before the cause, and the task itself may no longer exist.

/** Returns a clause such as "a new task failed: non-zero exit (3)". */
export function pauseCauseOf(message: string): string {
  const cause = message
    .replace(/^(update|rollback) paused:? ?(because )?/, '')
    .replace(/^due to failure or early termination of task \w*(: task(?=:))?/, 'a new task failed')
    .replace(/^(the health check of )?task \w+/, '$1a new task')
  return cause || 'the cause is unknown'
}
