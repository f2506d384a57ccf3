// Runs a command on behalf of its author. All steps use the same draft, so a revocation cannot race
// with a change, and a change cannot be committed without its audit record.
//
//   author still valid? --> type allowed? --> run --> changes within the stack? --> audit record

import { CodedError } from '../../base/error.ts'
import type { Author, Rights } from '../../object/access/author.ts'
import type { ServiceSpec } from '../../object/service.ts'
import type { Draft } from '../../store/draft.ts'
import { isInUse } from '../../store/level.ts'
import type { View } from '../../store/view.ts'
import type { Command, CommandAnswer } from '../command.ts'
import type { CommandContext } from '../context.ts'
import { type AuditOrigin, describeAuthor, writeAudit } from './audit.ts'
import { checkAdminEdits, runConfined } from './confine.ts'
import { type Outcome, runWatched } from './edits.ts'
import { endExemptions } from './exemption.ts'
import { authorOfCommand } from './roles.ts'
import { usableKey } from './usable-key.ts'

export function runAuthored(
  draft: Draft,
  { author, command }: Extract<Command, { type: 'authored' }>,
  { context, runCommand }: { readonly context: CommandContext; readonly runCommand: Run },
): CommandAnswer {
  const rights = rightsOf(draft, author, draft.nowMs)
  checkType(command, author.type === 'image-policy' ? author.type : rights.role)
  if (rights.role === 'deploy' && 'stack' in command && command.stack !== rights.stack) {
    throw new CodedError(
      'forbidden',
      `the role deploy for stack ${rights.stack} cannot change another stack`,
    )
  }
  // A revision is checked as a whole (revision.ts), and its steps come back to `runAs` one by one.
  // A job changes nothing, and writes its own record.
  if (/^(stack\.(upload|apply|promote|inherit)|job\.requested|host\.accessed)$/.test(command.type))
    return runCommand(draft, command, { ...context, author })
  // The author is described first, because the command may remove the author's node.
  const actor = { rights, origin: describeAuthor(draft, author) }
  return runAs(draft, command, runCommand, { ...context, actor })
}

/** An author whose rights have been established. */
export interface Actor {
  readonly rights: Rights
  readonly origin: AuditOrigin
  /** True for the automatic return to what ran immediately before, which needs no grants. */
  readonly isExempt?: boolean
}

/** Runs a command within the actor's rights, and records it in the audit trail. */
export function runAs<Type extends Command>(
  draft: Draft,
  command: Type,
  runner: (draft: Draft, command: Type, context: CommandContext) => CommandAnswer,
  context: CommandContext & {
    readonly actor: Actor
    readonly predecessors?: readonly ServiceSpec[]
  },
): CommandAnswer {
  const {
    actor: { rights, origin, isExempt = false },
    predecessors = [],
    random,
  } = context
  const run = (): Outcome => runWatched(draft, (watched) => runner(watched, command, context))
  const outcome =
    rights.role === 'deploy'
      ? runConfined(draft, { command, stack: rights.stack, predecessors, isExempt, run })
      : run()
  const warnings = rights.role === 'deploy' ? [] : checkAdminEdits(draft, outcome.edits)
  if (rights.role === 'admin') endExemptions(draft, outcome.edits)
  writeAudit(draft, { origin, command, outcome, random })
  return { ...outcome.answer, warnings: [...outcome.answer.warnings, ...warnings] }
}

type Run = (draft: Draft, command: Command, context: CommandContext) => CommandAnswer

/**
 * Returns the author's rights at this cluster time. Throws `unauthenticated` if the key has ended or
 * the attempt is over. The update policy may read, and may submit only its own command.
 */
export function rightsOf(view: View, author: Author, nowMs: number): Rights {
  switch (author.type) {
    case 'socket':
      return { role: 'admin' }
    case 'key':
      return usableKey(view, author.id, nowMs).rights
    case 'image-policy':
      return { role: 'read' }
    case 'source': {
      const { stack, attempt } = author
      if (view.get('stack', stack)?.source?.attempt === attempt) return { role: 'deploy', stack }
      const text = `deployment ${attempt} of stack ${stack} is over, because a newer one has started or the stack is no longer followed`
      throw new CodedError('unauthenticated', text)
    }
  }
}

/**
 * Adds the author to a command. The audit trail must not raise the state level, so a command from the
 * socket is left alone unless the cluster has that level or the command raises the level anyway.
 */
export function withAuthor(view: View, author: Author, command: Command): Command {
  const isAudited =
    isInUse(view, 'audit-trail') || /^(audit\.|key\.|stack\.|web-ui\.enable)/.test(command.type)
  return author.type === 'socket' && !isAudited ? command : { type: 'authored', author, command }
}

function checkType({ type }: Command, role: Rights['role'] | 'image-policy'): void {
  if (type !== 'authored' && (role === 'admin' || authorOfCommand[type] === role)) return
  const text = `the role ${role} does not allow the command ${type}: ask an administrator to make this change`
  throw new CodedError('forbidden', text)
}
