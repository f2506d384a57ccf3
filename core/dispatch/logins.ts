// Logins on their way to nodes: a task that is sent to its node has the login with which that pulls its image.
// One that came with the service goes first; the cluster's stands in no task that managers keep, so that a
// change of it is a change in one place.

import type { Login } from '../object/login.ts'
import type { Task } from '../object/task.ts'
import { parseImage } from '../spec/image.ts'
import { hasLogin } from '../spec/registry-login.ts'
import type { Applied } from '../store/change.ts'
import type { View } from '../store/view.ts'

/** The task as its node gets it. */
export function withLogin(view: View, task: Task): Task {
  if (view.count('login') === 0) return task
  const login = view.get('login', registryFor(task) ?? '')
  return login === undefined ? task : { ...task, registryAuth: login.auth, hasClusterLogin: true }
}

/** The tasks whose nodes have another login now, or none any more. Those that have ended too: nodes keep them. */
export function tasksOfLogins(view: View, applied: readonly Applied[]): readonly Task[] {
  const changed = new Set<string>()
  for (const { before, after } of applied) {
    const login: Login | undefined = [after, before].find((each) => each?.kind === 'login')
    if (login !== undefined) changed.add(login.registry)
  }
  if (changed.size === 0) return []
  return view.all('task').filter((task) => changed.has(registryFor(task) ?? ''))
}

/** Whose login of the cluster the task is pulled with; undefined for one that has its own. */
function registryFor({ spec, registryAuth }: Task): string | undefined {
  if (hasLogin(registryAuth)) return undefined
  return parseImage(spec.container.image)?.domain.toLowerCase()
}
