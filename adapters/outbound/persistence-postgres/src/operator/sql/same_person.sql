-- Whether the tokens of the operators $1 and $2 belong to one person. Null if pairwise subjects leave that open, which includes
-- a name without a recorded identity. A local operator has no token, and is compared by name alone.
-- A person claim that has been replaced may have named a whole organization, so two of its values prove nothing by being equal.
-- Values of two different claims prove nothing by differing.
WITH latest AS MATERIALIZED (
    SELECT pairwise, claim FROM countersign.operator_identity WHERE name IN ($1, $2) ORDER BY seen_at DESC LIMIT 1
)
SELECT CASE
           WHEN bool_or(nullif(a.subject, '') IN (b.subject, b.person) OR nullif(a.person, '') = b.subject
                        OR nullif(a.person, '') = b.person AND (SELECT claim IS NULL OR claim IN (a.claim, b.claim) FROM latest)) THEN true
           WHEN bool_or(a.client = b.client OR nullif(a.person, '') <> nullif(b.person, '') AND (a.claim = b.claim) IS NOT FALSE)
             OR $1 LIKE 'local:%' OR $2 LIKE 'local:%' THEN false
           WHEN (SELECT pairwise FROM latest) THEN NULL
           ELSE false
       END
  FROM countersign.operator_identity a, countersign.operator_identity b
 WHERE a.name = $1 AND b.name = $2
