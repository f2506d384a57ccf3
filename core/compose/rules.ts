// Docker Compose and `docker stack` give some files different meanings. Each stack follows the rules
// of one of them.

export const stackRules = ['compose', 'swarm'] as const

export type StackRules = (typeof stackRules)[number]
