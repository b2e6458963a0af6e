-- Tells whether the operator names $1 and $2 belong to one person, for the rule that a second person must approve a
-- destructive action. Returns null if that cannot be decided.
--
-- `operator_identity` has the tokens seen for each name, as three hashes: `subject` (the `sub` claim), `client`, and
-- `person`. The last is the value of a configured `claim` that is stable across clients, and is empty if there is none.
-- With `pairwise`, the issuer gives one person another subject in each client.
WITH latest AS MATERIALIZED (
    -- The settings at the most recent use of either name.
    SELECT pairwise, claim FROM countersign.operator_identity WHERE name IN ($1, $2) ORDER BY seen_at DESC LIMIT 1
)
SELECT CASE
           -- The tokens share a subject or a person. A claim that has since been replaced may have named a whole
           -- organization, so equal `person` values count only if one of them comes from the current claim.
           WHEN bool_or(nullif(a.subject, '') IN (b.subject, b.person) OR nullif(a.person, '') = b.subject
                        OR nullif(a.person, '') = b.person
                           AND (SELECT claim IS NULL OR claim IN (a.claim, b.claim) FROM latest)) THEN true
           -- They differ within one client, or in the values of the same claim. A local operator has no token, and is
           -- compared by name alone.
           WHEN bool_or(a.client = b.client
                        OR nullif(a.person, '') <> nullif(b.person, '') AND (a.claim = b.claim) IS NOT FALSE)
             OR $1 LIKE 'local:%' OR $2 LIKE 'local:%' THEN false
           -- Different pairwise subjects prove nothing, nor does a name without a recorded identity.
           WHEN (SELECT pairwise FROM latest) THEN NULL
           ELSE false
       END
  FROM countersign.operator_identity a, countersign.operator_identity b
 WHERE a.name = $1 AND b.name = $2
