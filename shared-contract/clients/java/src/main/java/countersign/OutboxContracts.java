package countersign;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.HashMap;
import java.util.Map;
import java.util.function.Function;
import java.util.stream.Collectors;
import tools.jackson.databind.JsonNode;

/**
 * The contracts that an {@link Outbox} has loaded.
 *
 * @param byStem the contracts, by names such as shop.order.placed.v1
 * @param serializers gives the serializer for a contract's payloads
 */
record OutboxContracts(Map<String, Contract> byStem, Function<Contract, Outbox.Serializer> serializers) {
    Map<String, JsonNode> schemas() {
        return byStem.entrySet().stream().collect(Collectors.toMap(Map.Entry::getKey, entry -> entry.getValue().document));
    }

    /** Each contract's highest version. */
    Map<String, Integer> newestVersions() {
        Map<String, Integer> newest = new HashMap<>();
        for (String stem : byStem.keySet()) {
            var parts = ContractsDirectory.STEM.matcher(stem);
            if (parts.matches()) {
                newest.merge(parts.group(1), Integer.valueOf(parts.group(2)), Math::max);
            }
        }
        return newest;
    }

    /** Throws {@link ContractMismatch} unless the database has published these contracts. */
    void check(Connection connection) throws SQLException {
        if (byStem.isEmpty()) {
            throw new ContractMismatch(
                    "the outbox has no contracts, so every append would fail; check that your build includes the contracts directory");
        }

        var hashes = Json.MAPPER.createObjectNode();
        byStem.forEach((name, contract) -> hashes.put(name, contract.sha256));
        String findings = Transactions.query(connection, "SELECT countersign.check_contracts(?::json)", hashes.toString());
        if (!findings.isEmpty()) {
            throw new ContractMismatch(findings);
        }
    }
}
