// Formats and reads the message of an update that has stopped. The message must use Swarm's words, which put a
// task's ID before the cause, and the task itself may no longer exist.

const rolledBackPrefix = 'update rolled back '

export function formatRolledBack(cause: string): string {
  return `${rolledBackPrefix}${cause}`
}

/** Returns undefined unless the message is that of an automatic rollback that is still running. */
export function rollbackCauseOf(message: string): string | undefined {
  return message.startsWith(rolledBackPrefix) ? message.slice(rolledBackPrefix.length) : undefined
}

export function formatPaused(what: 'update' | 'rollback', cause: string): string {
  return `${what} paused ${cause}`
}

/**
 * Removes the advice that abandons data from the reason why a task waits. The message of an update and the error of
 * a stopped task outlive that wait, and the same command may later delete the data of a running task.
 */
export function withoutLossAdvice(reason: string): string {
  const sentences = reason.split(/(?<=\.)\s(?=[A-Z])/)
  const at = sentences.findIndex((each) => each.includes(' WITHOUT '))
  return at < 0 ? reason : sentences.slice(0, at).join(' ')
}

/** Returns a clause such as "a new task failed: non-zero exit (3)". */
export function pauseCauseOf(message: string): string {
  const cause = message
    .replace(/^(update|rollback) paused:? ?(because )?/, '')
    .replace(/^due to failure or early termination of task \w*(: task(?=:))?/, 'a new task failed')
    .replace(/^(the health check of )?task \w+/, '$1a new task')
  return cause || 'the cause is unknown'
}
